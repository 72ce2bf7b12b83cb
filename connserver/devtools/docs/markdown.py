"""Parses a page of GitHub-flavoured Markdown, gives its headings GitHub's anchors, and renders it as HTML."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape
from itertools import count, pairwise
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.renderer import RendererHTML
from markdown_it.token import Token
from markdown_it.utils import EnvType, OptionsDict

from connserver.devtools.docs.highlighting import highlight_block

_COMMENT: Final = re.compile(r"<!--.*?-->", re.DOTALL)
_ALLOWED_TAG: Final = re.compile(r"(</?(?:br|details|summary|kbd|sub|sup) ?/?>)")
"""The only raw HTML that is passed through. Other tags could load resources from other hosts."""
_SPACE_BEFORE_UNIT: Final = re.compile(r"(?<=\d) (?=[%×/]|[µm]?s\b|[KMG]i?B\b|GHz\b)|(?<=\d /) (?=\d)")


@dataclass(frozen=True, slots=True)
class Heading:
    level: int
    text: str
    anchor: str


class Page:
    """A parsed page. Links are rewritten by modifying `tokens` before `to_html` is called."""

    def __init__(self, path: str, text: str) -> None:
        self.path = path
        self.tokens = _PARSER.parse(text)
        self.headings = list(_assign_anchors(self.tokens))
        self.title = self.headings[0].text if self.headings else path

    def inlines(self) -> Iterator[tuple[Token, list[Token]]]:
        """Yield each run of inline tokens, with the token that opens its paragraph, heading or cell."""
        for opening, token in pairwise(self.tokens):
            if token.children:
                yield opening, token.children

    def to_html(self) -> str:
        return _Renderer().render(self.tokens, _PARSER.options, {})


def plain_text(tokens: Sequence[Token]) -> str:
    """Return the text of inline tokens, without markup."""
    return "".join(
        " " if token.type.endswith("break") else token.content
        for token in tokens
        if token.type not in ("html_inline", "image")
    )


def _assign_anchors(tokens: list[Token]) -> Iterator[Heading]:
    """Set each heading's `id` by GitHub's rule, which appends -1, -2 and so on to duplicates."""
    used: set[str] = set()
    for opening, inline in pairwise(tokens):
        if opening.type == "heading_open":
            text = plain_text(inline.children or [])
            slug = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
            candidates = (f"{slug}-{number}" if number else slug for number in count())
            anchor = next(candidate for candidate in candidates if candidate not in used)
            used.add(anchor)
            opening.attrSet("id", anchor)
            yield Heading(int(opening.tag[1]), text, anchor)


class _Renderer(RendererHTML):
    """Each method overrides how the token type of the same name is rendered."""

    def text(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        return _SPACE_BEFORE_UNIT.sub("\N{NO-BREAK SPACE}", escape(tokens[idx].content, quote=False))

    def fence(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        language, *_fence_options = tokens[idx].info.split() or [""]
        return highlight_block(tokens[idx].content, language, tokens[idx].meta.get("links", {}))

    def heading_close(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        anchor = tokens[idx - 2].attrs["id"]
        link = f'<a class="permalink" href="#{anchor}" aria-label="Link to this section">#</a>'
        return f"{link}</{tokens[idx].tag}>\n"

    def table_open(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        return '<div class="table"><table>\n'

    def table_close(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        return "</table></div>\n"

    def html_inline(self, tokens: Sequence[Token], idx: int, options: OptionsDict, env: EnvType) -> str:
        parts = _ALLOWED_TAG.split(_COMMENT.sub("", tokens[idx].content))
        return "".join(part if _ALLOWED_TAG.fullmatch(part) else escape(part) for part in parts)

    html_block = html_inline


_PARSER: Final = MarkdownIt("commonmark").enable(["table", "strikethrough"])
