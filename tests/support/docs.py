"""Reads the pages under docs/, for tests that run their examples."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def python_blocks(page: str) -> list[str]:
    """Return the code of a page's fenced Python blocks, in order."""
    text = (DOCS / page).read_text(encoding="utf-8")
    return re.findall(r"^```python$\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
