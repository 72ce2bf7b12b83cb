"""Rewrites a page's links and images to point into the site, and collects the files that they need."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote, urlsplit

from markdown_it.token import Token

from connserver.devtools.docs.markdown import Page
from connserver.devtools.docs.sources import Sources, page_url, relative_url

IMAGE_SUFFIXES: Final = (".gif", ".jpeg", ".jpg", ".png", ".svg", ".webp")


def source_url(path: str) -> str:
    """Return the location of the page that displays a source file. Browsers would download the raw file."""
    return f"source/{path}.html"


class LinkResolver:
    """Resolves the links of pages, and records their targets by path."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self.pages: set[str] = set()
        self.images: set[str] = set()
        self.source_files: set[str] = set()
        self.directories: set[str] = set()

    def rewrite(self, page: Page) -> None:
        """Rewrite the page in place. A link to a file that is not available becomes plain text."""
        for _, tokens in page.inlines():
            tokens[:] = list(self._rewritten(tokens, page))

    def _rewritten(self, tokens: list[Token], page: Page) -> Iterator[Token]:
        in_dead_link = False
        for token in tokens:
            if token.type == "image":
                yield self._image(token, page)
            elif token.type == "link_open":
                url = self._resolve(str(token.attrs["href"]), page)
                in_dead_link = url is None
                if url is not None:
                    token.attrSet("href", url)
                    yield token
            elif not (token.type == "link_close" and in_dead_link):
                yield token

    def _image(self, token: Token, page: Page) -> Token:
        """Return the image, or its alternative text if it is missing or on another host."""
        given = str(token.attrs["src"])
        url = None if _is_external(given) else self._resolve(given, page)
        if url is None:
            return Token("text", "", 0, content=token.content)
        token.attrSet("src", url)
        return token

    def _resolve(self, url: str, page: Page) -> str | None:
        parts = urlsplit(url)
        if _is_external(url) or not parts.path:
            return url
        # As on GitHub, a leading slash means the repository root.
        path = posixpath.normpath(posixpath.join(posixpath.dirname(page.path), unquote(parts.path)))
        path = path.lstrip("/")
        location = self._sources.locate(path)
        if location is None:
            return None
        fragment = f"#{parts.fragment}" if parts.fragment else ""
        if (location / "README.md").is_file():
            path = posixpath.normpath(f"{path}/README.md")
        elif location.is_dir():
            self.directories.add(location.as_uri())
            return location.as_uri()  # the browser lists its contents
        if path.endswith(".md"):
            self.pages.add(path)
            return relative_url(page_url(path), page_url(page.path)) + fragment
        if path.lower().endswith(IMAGE_SUFFIXES):
            self.images.add(path)
            return relative_url(path, page_url(page.path))
        self.source_files.add(path)
        return relative_url(source_url(path), page_url(page.path))


def _is_external(url: str) -> bool:
    parts = urlsplit(url)
    return bool(parts.scheme or parts.netloc)
