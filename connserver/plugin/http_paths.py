"""The paths of HTTP routes, in which a segment can be a parameter: `/players/{name}`."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote

is_exact_path: Final = re.compile(r"/[!$&'()*+,\-./0-9:;=@A-Z_a-z~]*\Z").match
_PARAMETER: Final = re.compile(r"(?<=[^/]/)\{([A-Za-z_]\w*)\}(?=/|\Z)", re.ASCII)
_has_foreign_syntax: Final = re.compile(r"/[:$]|\*|\.\+|\$\Z").search
"""The parameters, wildcards and regular expressions of other frameworks that are also valid in a URL."""


def parameters_in(path: str) -> list[str]:
    """Return the names of a route's parameters."""
    return _PARAMETER.findall(path)


def is_route_path(path: str) -> bool:
    """Whether a route can have this path. A parameter at its start would cover the gateway's own paths."""
    exact = _PARAMETER.sub("x", path)
    return bool(is_exact_path(exact)) and not _has_foreign_syntax(exact)


def match_path(path: str, target: str) -> dict[str, str] | None:
    """Return the decoded parameters if a request target matches a route's path, and otherwise None."""
    expected = path.split("/")
    segments = target.partition("?")[0].split("/")
    if len(segments) != len(expected):
        return None
    values = {}
    for pattern, segment in zip(expected, segments, strict=True):
        value = unquote(segment, errors="surrogateescape")  # unlike U+FFFD, this can be refused
        if pattern.startswith("{") and value:
            values[pattern[1:-1]] = value
        elif pattern != value:
            return None
    return values


def are_ambiguous(path: str, other: str) -> bool:
    """Whether a request can match both paths, and neither is a special case of the other."""
    left, right = (_PARAMETER.sub("*", each).split("/") for each in (path, other))
    if len(left) != len(right):
        return False
    differences = [pair for pair in zip(left, right, strict=True) if pair[0] != pair[1]]
    if any("*" not in pair or "" in pair for pair in differences):
        return False
    sides_with_parameter = {pair.index("*") for pair in differences}
    return len(sides_with_parameter) != 1
