"""Formats rows as CSV in which players' text stays text when a spreadsheet opens it. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final

_MONTH: Final = (
    "jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:t|tember)?"
    "|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?"
)
_FORMULA: Final = r"[\t\r\n]|\s*+[-=+@\uff0d\uff1d\uff0b\uff20]"
_NUMBER_OR_DATE: Final = (
    rf"(?>(?:[\s$€£¥(.]|{_MONTH}|(?<=[a-z])[-/,])*)\d(?>(?:[\d.,/:e%+\s$€£¥)-]|{_MONTH}|[ap]m)*)\Z"
)
_CONSTANT: Final = r"\s*+(?:true|false|#n/a)\s*\Z"
_EVALUATED: Final = re.compile(f"{_FORMULA}|{_NUMBER_OR_DATE}|{_CONSTANT}", re.IGNORECASE)
"""Matches the start of a formula, also in full-width characters, and text that would become another type."""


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
