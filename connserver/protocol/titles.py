"""The normal form of text that players choose, which `name_key` and searches share.

Games store these forms, and groups compare them, so they must not change in a later release.
"""

from __future__ import annotations

from unicodedata import category, normalize

from connserver.protocol.names import without_invisible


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
    """Return the distinct words of a normalized title. Punctuation separates words, and an emoji is one."""
    spaced = "".join(map(_with_boundaries, normalized_title(title)))
    return list(dict.fromkeys(spaced.split()))


def _with_boundaries(character: str) -> str:
    group = category(character)
    if group[0] in "LMN":  # letters, their combining marks, and digits
        return character
    return f" {character} " if group == "So" else " "
