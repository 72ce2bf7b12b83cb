"""`name_key`: turns a title that a player has typed into the name of an object."""

from __future__ import annotations

import unicodedata
from typing import Final

from connserver.errors import Refused
from connserver.protocol.names import MAX_NORMALIZED_CHARS, describe_character, is_displayable
from connserver.protocol.titles import normalized_title, words_of

_CONFUSABLE_SCRIPTS: Final = frozenset({"LATIN", "CYRILLIC", "GREEK"})
_UNASSIGNED: Final = "Cn"


def name_key(title: str) -> str:
    """Return the name under which to store an object whose title a player has chosen, such as a guild.

    Titles get the same name if they differ only in case, spacing, invisible characters or Unicode form.
    Accents count. Raises `Refused` with the code `bad_name` if nothing visible remains, if a character other
    than an emoji is newer than the server's Python, or if one word mixes Latin, Cyrillic or Greek letters.
    Other lookalikes, such as `0` and `O`, stay distinct.

    If a live game has stored names in another form, such as `title.lower()`, keep that form for the kind.

    Example:

        assert name_key(" Night  OWLS") == "night owls"
    """
    if len(title) > MAX_NORMALIZED_CHARS:
        raise Refused("bad_name", "this name is too long: choose a shorter one")
    for character in title:
        # Dropping it would change the name, and so lose its object, once a later Python knows the character.
        if unicodedata.category(character) == _UNASSIGNED and not is_displayable(character):
            raise Refused("bad_name", f"the character U+{ord(character):04X} is not supported: remove it")
    key = normalized_title(title)
    if not key:
        raise Refused("bad_name", "a name must have a visible character")
    if not key.isascii():
        for word in words_of(key):
            _refuse_mixed_scripts(word)
    return key


def _refuse_mixed_scripts(word: str) -> None:
    by_script = {unicodedata.name(letter, "").partition(" ")[0]: letter for letter in word}
    letters = [letter for script, letter in by_script.items() if script in _CONFUSABLE_SCRIPTS]
    if len(letters) > 1:
        mixed = " and ".join(map(describe_character, letters))
        raise Refused("bad_name", f"this name mixes {mixed}: use one alphabet per word")
