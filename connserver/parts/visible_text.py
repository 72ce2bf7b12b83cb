"""Reduces a player's text to what readers see, in time proportional to its length.

Invisible characters let a blocked word pass a filter, and stacks of combining marks cover neighbouring lines.
Some of both are part of ordinary writing, so an invisible character stays where it changes how its neighbours
are drawn, and the limit on marks depends on the script.
"""

from __future__ import annotations

import re
from typing import Final
from unicodedata import bidirectional, category, normalize

_SPACES: Final = re.compile(
    r"""
    [\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]+  # controls, line breaks, changes of the text direction
    | [\u2000-\u200a\u205f\u2800]                    # spaces of other widths, and the empty braille cell
    """,
    re.VERBOSE,
)
_INVISIBLE: Final = re.compile(
    r"[\xad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u2060-\u206f\u3164\ufe00-\ufe0f"
    r"\ufeff\uffa0\ufff0-\ufffc\U00016fe4\U0001bca0-\U0001bca3\U0001d159\U0001d173-\U0001d17a"
    r"\U00013441\U00013442\U000e0000-\U000e0fff]"
)
"""Unicode's default ignorable code points, and a few others that fonts leave blank."""

_EMOJI: Final = (
    r"\xa9\xae\u203c\u2049\u2122\u2139\u2194-\u21aa\u231a-\u23fa\u24c2\u25aa-\u27bf\u2934\u2935\u2b05-\u2b55"
    r"\u3030\u303d\u3297\u3299\U0001f000-\U0001faff"
)
_JOINING_SCRIPTS: Final = r"\u0620-\u0dff\u0f00-\u109f\u1780-\u17b3\u17b6-\u17ff\u1820-\u18aa\u1b00-\u1bff"
"""Arabic and its neighbours, the Brahmic scripts, and Mongolian."""
_HAN: Final = r"\u3400-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"
_MEANINGFUL: Final = re.compile(
    rf"""
    (?<=[{_EMOJI}]) (?: \ufe0f? \u200d (?=[{_EMOJI}]) | [\ufe0e\ufe0f] )  # emoji sequences and styles
    | (?<=[0-9\#*]) \ufe0f (?=\u20e3)                                     # keycaps
    | (?<=\U0001f3f4) [\U000e0030-\U000e007a]{{3,6}} \U000e007f           # flags of regions, such as Wales
    | (?<=[{_JOINING_SCRIPTS}]) [\u200c\u200d]                            # Persian and Indic joiners
    | (?<=[\u1820-\u18aa]) [\u180b-\u180f]                                # forms of Mongolian letters
    | (?<=[{_HAN}]) [\ufe00-\ufe02\U000e0100-\U000e01ef]                  # variants of Han characters
    """,
    re.VERBOSE,
)
_DIRECTION_MARKS: Final = "\u061c\u200e\u200f"

_MAX_ACCENTS: Final = 4
"""Combining marks on a Latin, Greek or Cyrillic letter, or on a symbol."""
_MAX_MARKS: Final = 8
"""Combining marks on other letters. Tibetan stacks need this many."""
_MAX_EQUAL_MARKS: Final = 2
_LAST_CYRILLIC: Final = "\u052f"


def visible_text(text: str) -> str:
    """Return the text on one line and in NFC, without hidden characters; "" if nothing of it is visible."""
    text = _SPACES.sub(" ", text)
    if not text.isascii():
        text = normalize("NFC", _limit_marks(_drop_hidden(text)))
    has_only_marks_and_spaces = all(category(char)[0] in "MZ" for char in _INVISIBLE.sub("", text))
    return "" if has_only_marks_and_spaces else text.strip()


def is_invisible(char: str) -> bool:
    """Whether a character has no shape of its own."""
    return _INVISIBLE.match(char) is not None


def _drop_hidden(text: str) -> str:
    is_right_to_left = any(bidirectional(char) in ("R", "AL") for char in _INVISIBLE.sub("", text))
    meaningful = {index for match in _MEANINGFUL.finditer(text) for index in range(*match.span())}

    def replace(match: re.Match[str]) -> str:
        char = match[0]
        index = match.start()
        if char in _DIRECTION_MARKS:
            # These place punctuation in mixed text. Inside a word they would only split it.
            before, after = text[index - 1 : index], text[index + 1 : index + 2]
            is_inside_word = all(side.isalnum() or is_invisible(side) for side in (before, after))
            return char if is_right_to_left and not is_inside_word else ""
        return char if index in meaningful else ""

    return _INVISIBLE.sub(replace, text)


def _limit_marks(text: str) -> str:
    output: list[str] = []
    marks: list[str] = []
    limit = _MAX_ACCENTS
    for char in text:
        if category(char)[0] == "M":
            if len(marks) >= limit or marks.count(char) >= _MAX_EQUAL_MARKS:
                continue
            marks.append(char)
        elif not is_invisible(char):  # marks after a joiner still land on the letter before it
            marks = []
            is_accented = normalize("NFD", char)[0] <= _LAST_CYRILLIC or not char.isalpha()
            limit = _MAX_ACCENTS if is_accented else _MAX_MARKS
        output.append(char)
    return "".join(output)
