"""The normal form of text that players choose, which `name_key` and searches share.

Games store these forms, and groups compare them, so they must not change in a later release.
"""

from __future__ import annotations

import re
from itertools import dropwhile
from typing import Final
from unicodedata import category, normalize

from connserver.protocol.names import without_invisible

_EMOJI: Final = re.compile("([\U0001f1e6-\U0001f1ff]{2}|[\U0001f600-\U0001faff])")
"""Emoji that `category` cannot find: flags, which are pairs, and those that may be newer than this Python."""


def caseless(text: str) -> str:
    """Return a text without its differences in case and in Unicode encoding."""
    if text.isascii():
        return text.lower()
    # Turkish pairs the dotted and the dotless i otherwise than `casefold`, so all four count as one letter.
    lower = normalize("NFKC", text).casefold().replace("i\u0307", "i").replace("\u0131", "i")
    return normalize("NFKC", lower)


def normalized_title(title: str) -> str:
    """Return the `caseless` form without invisible characters and extra spaces. Limit its length first."""
    visible = " ".join(map(without_invisible, caseless(title).split()))
    # A removed character may have separated a letter from its accent.
    return caseless(" ".join(visible.split()))


def words_of(title: str) -> list[str]:
    """Return the distinct normalized words of a title. Punctuation separates words, and an emoji is one."""
    if title.isascii():
        return list(dict.fromkeys(_split(title)))
    words: list[str] = []
    for piece in _EMOJI.split(title):
        if _EMOJI.match(piece):
            words.append(piece)
        else:
            text = "".join(map(_with_sign_apart, piece))
            words += map(_without_leading_marks, _split(text))
    return list(dict.fromkeys(filter(None, words)))


def _split(text: str) -> list[str]:
    return "".join(map(_with_boundaries, normalized_title(text))).split()


def _with_sign_apart(character: str) -> str:
    """Separate a sign such as ™ from its word, before normalization turns it into letters."""
    if category(character) == "So" and len(normalize("NFKC", character)) > 1:
        return f" {character} "
    return character


def _without_leading_marks(word: str) -> str:
    """Remove what normalization leaves of a lone accent, which many players type as an apostrophe."""
    return "".join(dropwhile(lambda character: category(character)[0] == "M", word))


def _with_boundaries(character: str) -> str:
    group = category(character)
    if group[0] in "LMN":  # letters, their combining marks, and digits
        return character
    return f" {character} " if group == "So" else " "
