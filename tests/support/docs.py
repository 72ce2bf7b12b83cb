"""Reads the pages under docs/, to run their examples and check links to them."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def python_blocks(page: str) -> list[str]:
    """Return the code of a page's fenced Python blocks, in order."""
    text = (DOCS / page).read_text(encoding="utf-8")
    return re.findall(r"^```python$\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)


def without_code(page: Path) -> str:
    """Return the text of a page without its fenced blocks."""
    return re.sub(r"^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)


def anchor_of(heading: str) -> str:
    """Return a heading's anchor, such as `#web-console`, by GitHub's rule."""
    return "#" + re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


@cache
def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings."""
    return set(map(anchor_of, re.findall(r"^#+ (.+)$", without_code(page), flags=re.MULTILINE)))
