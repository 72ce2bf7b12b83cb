"""Links code spans that name part of the public Python API, such as `ctx.call`, to the reference."""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import pairwise
from typing import Final

from markdown_it.token import Token

from connserver.devtools.docs.markdown import Page
from connserver.devtools.docs.sources import page_url, relative_url

PLUGIN_API: Final = "docs/reference/api.md"
CLIENT_API: Final = "docs/reference/client-api.md"
VARIABLES: Final = {
    "ctx.objects": "Objects",
    "ctx.log": "Log",
    "ctx": "Context",
    "plugin": "Plugin",
    "world": "TestWorld",
}
"""Conventional variable names and their classes, longest prefix first."""

_NAME: Final = re.compile(r"(@?)([A-Za-z_]\w*(?:\.\w+)*)(\(.*\))?")
"""Code that may be a public name: `Room.update`, `@plugin.room`, `shared(…)`."""
_OTHER_LANGUAGE: Final = re.compile(r"clients/(?!python/)|docs/reference/((?!client-)\w+-api|native)\.md")
"""Pages on which names such as `Client` and `Room` are not the Python classes."""


class ApiLinker:
    """Knows the public names, which are the third- and fourth-level headings of the reference pages."""

    def __init__(self, pages: Mapping[str, Page]) -> None:
        self._anchors = {
            path: {heading.text: heading.anchor for heading in pages[path].headings if heading.level > 2}
            for path in (PLUGIN_API, CLIENT_API)
            if path in pages
        }

    def link(self, page: Page) -> None:
        """Add links to the page in place."""
        self._link_code_spans(page)
        if page.path in self._anchors:
            self._link_signatures(page)

    def _link_signatures(self, page: Page) -> None:
        """Link the type names in the code block that follows each heading."""
        for previous, token in pairwise(page.tokens):
            if previous.type == "heading_close" and token.type == "fence":
                names = re.findall(r"\b[A-Z]\w+", token.content.rpartition("\n\n")[2])  # not the import
                token.meta["links"] = {name: url for name in names if (url := self._url_of(name, page))}

    def _link_code_spans(self, page: Page) -> None:
        """Link code spans, except in headings, inside other links, and in the entry that they name."""
        entry = ""
        for opening, tokens in page.inlines():
            if opening.type == "heading_open":
                entry = f"#{opening.attrs['id']}"
                continue
            linked: list[Token] = []
            link_depth = 0
            for token in tokens:
                link_depth += token.nesting if token.tag == "a" else 0
                url = self._url_of(token.content, page) if token.type == "code_inline" else None
                if url is None or url == entry or link_depth:
                    linked.append(token)
                else:
                    linked += [Token("link_open", "a", 1, {"href": url}), token, Token("link_close", "a", -1)]
            tokens[:] = linked

    def _url_of(self, code: str, page: Page) -> str | None:
        match = _NAME.fullmatch(code)
        if match is None:
            return None
        decorator, written, call = match.groups()
        name = _with_class_name(written)
        if name.islower() and not (decorator or call):
            return None  # more likely a parameter or a field than a function
        if _OTHER_LANGUAGE.match(page.path) and name == written and not decorator:
            return None
        for path in _search_order(name, page):
            if anchor := self._anchors.get(path, {}).get(name):
                url = "" if path == page.path else relative_url(page_url(path), page_url(page.path))
                return f"{url}#{anchor}"
        return None


def conventional_spellings(name: str) -> list[str]:
    """Return how a member is written in code: `ctx.call` for `Context.call`."""
    cls, dot, member = name.partition(".")
    return [f"{variable}.{member}" for variable, its_class in VARIABLES.items() if dot and its_class == cls]


def _with_class_name(name: str) -> str:
    for variable, cls in VARIABLES.items():
        if name.startswith(f"{variable}."):
            return cls + name.removeprefix(variable)
    return name


def _search_order(name: str, page: Page) -> tuple[str, str]:
    """Both references have a `Room` and a `Client`. The plugin API's `Client` exists only in tests."""
    means_client = "client" in page.path or (name.partition(".")[0] == "Client" and page.path != PLUGIN_API)
    return (CLIENT_API, PLUGIN_API) if means_client else (PLUGIN_API, CLIENT_API)
