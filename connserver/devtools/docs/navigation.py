"""Reads the sidebar from the table in the manual's index.

Each row is a group: the first cell is its title, and the second cell contains its links in order.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

from markdown_it.tree import SyntaxTreeNode

from connserver.devtools.docs.markdown import Page, plain_text

INDEX_PAGE: Final = "docs/README.md"


@dataclass(frozen=True, slots=True)
class Entry:
    """A link in the sidebar. `url` is the location of a page within the site."""

    title: str
    url: str


@dataclass(frozen=True, slots=True)
class Group:
    title: str
    entries: list[Entry]


def read_navigation(index: Page) -> list[Group]:
    """Return the groups. The links of `index` must already have been rewritten to point into the site."""
    groups = [Group(_text_of(row.children[0]), list(_entries_in(row))) for row in _rows_of(index)]
    return [group for group in groups if group.entries]


def _rows_of(index: Page) -> Iterator[SyntaxTreeNode]:
    for block in SyntaxTreeNode(index.tokens).children:
        if block.type == "table":
            for body in block.children[1:]:
                yield from body.children


def _entries_in(row: SyntaxTreeNode) -> Iterator[Entry]:
    for node in row.children[-1].walk():
        if node.type == "link" and not (url := urlsplit(str(node.attrs["href"]))).scheme and url.path:
            location = posixpath.join(posixpath.dirname(INDEX_PAGE), unquote(url.path))
            yield Entry(plain_text(node.to_tokens()), posixpath.normpath(location))


def _text_of(block: SyntaxTreeNode) -> str:
    (inline,) = block.children[0].to_tokens()
    return plain_text(inline.children or [])
