"""Reads the sidebar from the table in the Documentation section of README.md.

Each row is a group: the first cell is its title, and the second cell contains its links in order.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

from markdown_it.tree import SyntaxTreeNode

from connserver.devtools.docs.markdown import Page, plain_text

SECTION: Final = "Documentation"


@dataclass(frozen=True, slots=True)
class Entry:
    """A link in the sidebar. `url` is the location of a page within the site."""

    title: str
    url: str


@dataclass(frozen=True, slots=True)
class Group:
    title: str
    entries: list[Entry]


def read_navigation(home: Page) -> list[Group]:
    """Return the groups. The links of `home` must already have been rewritten to point into the site."""
    groups = [Group(_text_of(row.children[0]), list(_entries_in(row))) for row in _rows_in_section(home)]
    return [group for group in groups if group.entries]


def _rows_in_section(home: Page) -> Iterator[SyntaxTreeNode]:
    in_section = False
    for block in SyntaxTreeNode(home.tokens).children:
        if block.type == "heading" and block.tag == "h2":
            in_section = _text_of(block) == SECTION
        elif block.type == "table" and in_section:
            for body in block.children[1:]:
                yield from body.children


def _entries_in(row: SyntaxTreeNode) -> Iterator[Entry]:
    for node in row.children[-1].walk():
        if node.type == "link" and not (url := urlsplit(str(node.attrs["href"]))).scheme and url.path:
            yield Entry(plain_text(node.to_tokens()), unquote(url.path))


def _text_of(block: SyntaxTreeNode) -> str:
    (inline,) = block.children[0].to_tokens()
    return plain_text(inline.children or [])
