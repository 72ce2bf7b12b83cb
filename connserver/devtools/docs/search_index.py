"""Builds the search page and the index that `static/search.js` searches."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote

from connserver.devtools.docs.api_links import conventional_spellings
from connserver.devtools.docs.markdown import Page, plain_text
from connserver.devtools.docs.sources import page_url

SEARCH_URL: Final = "search.html"
INDEX_URL: Final = "static/sections.js"
SEARCH_CONTENT: Final = f"""\
<h1>Search</h1>
<p id="status" role="status"><noscript>Search requires JavaScript.</noscript></p>
<ul id="results"></ul>
<script src="{INDEX_URL}" defer></script>
<script src="static/search.js" defer></script>
"""


def render_index(pages: Iterable[Page]) -> bytes:
    """Return the index as a script, because a page opened from a `file://` URL cannot fetch JSON."""
    sections = [section for page in pages for section in _sections_of(page)]
    return f"const SECTIONS = {json.dumps(sections, ensure_ascii=False)};\n".encode()


def _sections_of(page: Page) -> Iterator[tuple[str, str, str, str]]:
    """Yield the page title, URL, heading and text of each section."""
    prose: list[list[str]] = [[]]
    code: list[list[str]] = [[]]
    in_heading = False
    for token in page.tokens:
        if token.type == "heading_open":
            prose.append([])
            code.append([])
        elif token.type == "inline" and not in_heading:
            prose[-1].append(plain_text(token.children or []))
        elif token.type in ("fence", "code_block"):
            code[-1].append(token.content)
        in_heading = token.type == "heading_open"
    for heading, paragraphs, blocks in zip(page.headings, prose[1:], code[1:], strict=True):
        url = quote(page_url(page.path)) + (f"#{heading.anchor}" if heading.level > 1 else "")
        # Prose comes first because it makes the better excerpt.
        text = " ".join([*paragraphs, *conventional_spellings(heading.text), *blocks])
        yield page.title, url, heading.text, " ".join(text.split())
