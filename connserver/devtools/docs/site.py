"""Assembles the site: follows the links from the main pages, and renders everything they reach."""

from __future__ import annotations

import hashlib
import posixpath
from html import escape
from pathlib import Path
from typing import Final

import markdown_it
import pygments

from connserver import __version__
from connserver.devtools.docs.api_links import ApiLinker
from connserver.devtools.docs.highlighting import highlight_file
from connserver.devtools.docs.layout import Layout
from connserver.devtools.docs.links import LinkResolver, source_url
from connserver.devtools.docs.markdown import Page
from connserver.devtools.docs.navigation import INDEX_PAGE, read_navigation
from connserver.devtools.docs.search_index import INDEX_URL, SEARCH_CONTENT, SEARCH_URL, render_index
from connserver.devtools.docs.sources import Sources, page_url

RENDERER: Final = Path(__file__).parent


class Site:
    """The parsed manual.

    Each input file is read once, so the fingerprint matches the output even if a file is being edited.
    """

    def __init__(self, sources: Sources) -> None:
        self._links = LinkResolver(sources)
        self._inputs: dict[str, bytes] = {}
        self._pages: dict[str, Page] = {}
        pending = sources.main_pages()
        while pending:
            for path in pending:
                self._inputs[path] = sources.read(path)
                self._pages[path] = Page(path, self._text_of(path))
                self._links.rewrite(self._pages[path])
            pending = sorted(self._links.pages - self._pages.keys())
        for path in sorted(self._links.images | self._links.source_files):
            self._inputs[path] = sources.read(path)
        index = self._pages.get(INDEX_PAGE)
        self._navigation = read_navigation(index) if index else []

    def fingerprint(self) -> str:
        """Return a hash of everything that the output depends on: the inputs and the renderer."""
        renderer = sorted([*RENDERER.glob("*.py"), *RENDERER.glob("*.html"), *_static_files()])
        labels = [__version__, markdown_it.__version__, pygments.__version__]
        labels += [*self._inputs, *sorted(self._links.directories)]
        digest = hashlib.sha256()
        for part in (*map(str.encode, labels), *self._inputs.values(), *map(Path.read_bytes, renderer)):
            digest.update(len(part).to_bytes(8) + part)
        return digest.hexdigest()[:16]

    def render(self) -> dict[str, bytes]:
        """Return the contents of the site's files, by relative path."""
        layout = Layout(self._navigation)
        api = ApiLinker(self._pages)
        files = {f"static/{path.name}": path.read_bytes() for path in _static_files()}
        files[INDEX_URL] = render_index(self._pages.values())
        files[SEARCH_URL] = layout.render(SEARCH_URL, "Search", SEARCH_CONTENT)
        for path, page in self._pages.items():
            api.link(page)
            files[page_url(path)] = layout.render(page_url(path), page.title, page.to_html(), page.headings)
        for path in self._links.source_files:
            code = highlight_file(self._text_of(path), posixpath.basename(path))
            content = f'<h1 class="path">{escape(path)}</h1>\n{code}'
            files[source_url(path)] = layout.render(source_url(path), path, content)
        return files | {path: self._inputs[path] for path in self._links.images}

    def _text_of(self, path: str) -> str:
        return self._inputs[path].decode(errors="replace")


def _static_files() -> list[Path]:
    return list(RENDERER.glob("static/[!.]*"))
