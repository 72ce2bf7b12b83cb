"""Syntax highlighting. The colours of Pygments' token classes are in `static/site.css`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from pygments import highlight
from pygments.formatters.html import HtmlFormatter
from pygments.lexer import Lexer
from pygments.lexers import find_lexer_class_for_filename, get_lexer_by_name
from pygments.lexers.special import TextLexer
from pygments.util import ClassNotFound

_FORMATTER: Final = HtmlFormatter(nowrap=True)
_NAME: Final = re.compile(r'<span class="n">(\w+)</span>')


def highlight_block(code: str, language: str, links: Mapping[str, str]) -> str:
    """Return the HTML of a code block, in plain text if the language is unknown.

    `links` maps identifiers to the URLs that they link to.
    """
    html = _highlight(code, _lexer_for(language))
    return _NAME.sub(
        lambda name: f'<a href="{links[name[1]]}">{name[1]}</a>' if name[1] in links else name[0], html
    )


def highlight_file(code: str, name: str) -> str:
    """Return the HTML of a source file, whose language is determined by its name."""
    lexer = find_lexer_class_for_filename(name.removesuffix(".template")) or TextLexer
    return _highlight(code, lexer())


@cache
def _lexer_for(language: str) -> Lexer:
    try:
        return get_lexer_by_name(language or "text")
    except ClassNotFound:
        return TextLexer()


def _highlight(code: str, lexer: Lexer) -> str:
    return f'<pre class="highlight"><code>{highlight(code, lexer, _FORMATTER)}</code></pre>\n'
