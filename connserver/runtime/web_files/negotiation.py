"""Interprets the headers of a request for a file (RFC 9110, sections 12 to 14). Names are lowercase."""

from __future__ import annotations

import re
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import PurePath
from typing import Final

_RANGE: Final = re.compile(r"bytes=([0-9]{0,20})-([0-9]{0,20})", re.IGNORECASE)
_ZERO_WEIGHT: Final = re.compile(r"q=0(\.0*)?")


def accepts(headers: Mapping[str, str], encoding: str) -> bool:
    """Whether `Accept-Encoding` allows a content coding. Without the header it allows none."""
    allowed = {}
    for item in headers.get("accept-encoding", "").lower().split(","):
        name, _, weight = item.partition(";")
        allowed[name.strip()] = not _ZERO_WEIGHT.fullmatch(weight.strip())
    return allowed.get(encoding, allowed.get("*", False))


def wants_page(path: PurePath, headers: Mapping[str, str]) -> bool:
    """Whether a request for a missing file is a deep link. A script that asks for a missing asset must get
    404 instead of HTML."""
    accepted = headers.get("accept", "*/*")
    if "text/html" in accepted:
        return True
    is_browser = "sec-fetch-mode" in headers  # otherwise curl, or a crawler that builds a link preview
    return accepted == "*/*" and not is_browser and path.suffix in ("", ".html")


def failed_precondition(headers: Mapping[str, str], etag: str) -> HTTPStatus | None:
    """The status with which a conditional request ends; None if the file must be sent."""
    if "if-match" in headers:
        required = _tags(headers["if-match"])
        if "*" not in required and etag not in required:
            return HTTPStatus.PRECONDITION_FAILED
    cached = {tag.removeprefix("W/") for tag in _tags(headers.get("if-none-match", ""))}
    return HTTPStatus.NOT_MODIFIED if "*" in cached or etag in cached else None


def _tags(value: str) -> set[str]:
    return {tag.strip() for tag in value.split(",")}


def requested_range(headers: Mapping[str, str], etag: str, size: int) -> range | None:
    """The offsets that `Range` asks for; empty if the file has none of them. None if the whole file must be
    sent, which includes requests for several ranges."""
    match = _RANGE.fullmatch(headers.get("range", ""))
    if match is None or headers.get("if-range", etag) != etag or not size:
        return None
    first, last = match.groups()
    if not first:
        return range(max(size - int(last), 0), size) if last else None
    if last and int(last) < int(first):
        return None
    return range(int(first), min(int(last) + 1, size) if last else size)
