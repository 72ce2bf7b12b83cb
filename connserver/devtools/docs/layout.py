"""The HTML around a page's content: sidebar, table of contents, and links to the adjacent pages."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from pathlib import Path
from string import Template
from typing import Final

from connserver import __version__
from connserver.devtools.docs.markdown import Heading
from connserver.devtools.docs.navigation import Entry, Group
from connserver.devtools.docs.sources import HOME_URL, relative_url

PROJECT: Final = "ConnServer"
CONTENTS_LEVELS: Final = (2, 3)
HOME: Final = Entry("Overview", HOME_URL)


class Layout:
    """Fills in `page.html`."""

    def __init__(self, navigation: list[Group]) -> None:
        self._navigation = navigation
        self._reading_order = [HOME, *(entry for group in navigation for entry in group.entries)]
        self._template = Template(Path(__file__).with_name("page.html").read_text(encoding="utf-8"))

    def render(self, url: str, title: str, content: str, headings: Sequence[Heading] = ()) -> bytes:
        """Return the complete page for the location `url` within the site. `content` is HTML."""
        return self._template.substitute(
            title=escape(title if title == PROJECT else f"{title} · {PROJECT}"),
            version=__version__,
            root="../" * url.count("/"),
            sidebar=self._sidebar(url),
            contents=_table_of_contents(headings),
            content=content,
            adjacent=self._adjacent(url),
        ).encode()

    def _sidebar(self, url: str) -> str:
        def items(entries: list[Entry]) -> str:
            return "".join(
                f'<li><a href="{relative_url(entry.url, url)}"'
                f"{' aria-current=page' if entry.url == url else ''}>{escape(entry.title)}</a></li>\n"
                for entry in entries
            )

        groups = (
            f"<h2>{escape(group.title)}</h2>\n<ul>{items(group.entries)}</ul>" for group in self._navigation
        )
        return "\n".join([f"<ul>{items([HOME])}</ul>", *groups])

    def _adjacent(self, url: str) -> str:
        urls = [entry.url for entry in self._reading_order]
        if url not in urls:
            return ""
        position = urls.index(url)
        return "".join(
            f'<a rel="{relation}" href="{relative_url(urls[index], url)}">'
            f"<small>{label}</small>{escape(self._reading_order[index].title)}</a>"
            for relation, label, index in (("prev", "Previous", position - 1), ("next", "Next", position + 1))
            if 0 <= index < len(urls)
        )


def _table_of_contents(headings: Sequence[Heading]) -> str:
    items = "".join(
        f'<li class="level-{heading.level}"><a href="#{heading.anchor}">{escape(heading.text)}</a></li>\n'
        for heading in headings
        if heading.level in CONTENTS_LEVELS
    )
    return f"<details open><summary>On this page</summary><ul>\n{items}</ul></details>" if items else ""
