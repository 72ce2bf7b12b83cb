"""Write the tables of errors and close codes in docs/protocol.md from connserver/protocol.json.

    .venv/bin/python scripts/protocol_tables.py

A test checks that they are up to date.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs" / "protocol.md"
SPECIFICATION: dict[str, Any] = json.loads((ROOT / "connserver" / "protocol.json").read_text())

COLUMNS = {
    "errors": {
        "error": "`error`",
        "meaning": "Meaning",
        "executed": "Executed",
        "again": "Retry with",
        "then": "Client action",
    },
    "close codes": {"code": "Code", "meaning": "Meaning", "then": "Client action"},
}


def page(text: str) -> str:
    """The page with up-to-date tables."""
    for name, columns in COLUMNS.items():
        lines = [f"| {' | '.join(columns.values())} |", "|---" * len(columns) + "|"]
        for row in SPECIFICATION[name.replace(" ", "_")]:
            cells = [f"`{row[one]}`" if one == "error" else str(row[one]) for one in columns]
            lines.append(re.sub(" +", " ", f"| {' | '.join(cells)} |"))
        begin, end = f"<!-- {name} -->\n", "<!-- end -->"
        before, _, rest = text.partition(begin)
        text = before + begin + "\n".join(["", *lines, "", ""]) + rest[rest.index(end) :]
    return text


if __name__ == "__main__":
    PAGE.write_text(page(PAGE.read_text()))
