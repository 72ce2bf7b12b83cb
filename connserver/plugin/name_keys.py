"""`name_key`: turns a title that a player has typed into the name of an object."""

from __future__ import annotations

from connserver.errors import Refused
from connserver.protocol.names import MAX_NORMALIZED_CHARS, composed, folded, without_invisible


def name_key(title: str) -> str:
    """Return the name under which to store an object whose title a player has chosen, such as a guild.

    Titles get the same name if they differ only in case, spacing, invisible characters or Unicode form.
    Accents count, and so do similar letters of different scripts. Raises `Refused` with the code `bad_name`
    if nothing visible remains.

    Example:

        assert name_key(" Night  OWLS") == "night owls"
    """
    if len(title) > MAX_NORMALIZED_CHARS:
        raise Refused("bad_name", "this name is too long: choose a shorter one")
    # Games store the result, so it must not change in a later release.
    words = (without_invisible(word) for word in folded(title).split())
    key = composed(" ".join(filter(None, words)))
    if not key:
        raise Refused("bad_name", "a name must have a visible character")
    return key
