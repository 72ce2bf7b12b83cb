"""Formats rows as CSV in which players' text stays text when a spreadsheet opens it. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final

_EVALUATED: Final = re.compile(r"[\t\r\n]|\s*[-=+@\uff0d\uff1d\uff0b\uff20]|\s*[\d.][\d.,/:eE%+ -]*\Z")
"""Matches the start of a formula, also in full-width characters, and what would become a number or date."""


def csv_line(values: Iterable[object]) -> str:
    """Format one row, with its line break. NULL is an empty cell, and lists and maps are JSON."""
    return ",".join(map(_cell, values)) + "\n"


def _cell(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bool | int | float):
        return json.dumps(value)
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    # Quotes alone do not keep a spreadsheet from evaluating a cell; a leading apostrophe does.
    prefix = "'" if _EVALUATED.match(text) else ""
    return '"' + prefix + text.replace('"', '""') + '"'
