"""Cuts the text of a TOML file at its tables and joins the parts, so that tables are edited one by one. Pure.

Given the whole file, tomlkit would move scattered `[[nodes]]` or `[[plugins]]` together without their
comments, because it takes the comment above a table for part of the previous one.
"""

from __future__ import annotations

import re
from io import StringIO


def split(text: str, table: slice) -> tuple[str, str, str]:
    """Return the text before these lines, in them, and after them."""
    lines = StringIO(text).readlines()  # `splitlines` also splits at characters that a comment can contain
    return "".join(lines[: table.start]), "".join(lines[table]), "".join(lines[table.stop :])


def split_with_comment(text: str, table: slice) -> tuple[str, str, str]:
    """Return the text before a table, the table with the comment directly above it, and the text after it."""
    before, lines, after = split(text, table)
    above = re.sub(r"(?m)(^#.*\n)+\Z", "", before)
    return above, before.removeprefix(above) + lines, after


def join(above: str, below: str) -> str:
    """Join two parts of a file with a blank line, unless one of them has it already."""
    if not above or not below:
        return above + below
    has_blank_line = above.endswith("\n\n") or not below.partition("\n")[0].strip()
    return above.removesuffix("\n") + ("\n" if has_blank_line else "\n\n") + below


def without_table(text: str, table: slice) -> str:
    """Remove a table, the comment directly above it, and the blank line below it."""
    before, _, after = split_with_comment(text, table)
    return before + re.sub(r"\A[ \t]*\n", "", after)
