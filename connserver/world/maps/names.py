"""Compares the names in a map regardless of letter case, and tells what they suggest.

A suggestion only ever refuses a map. It never changes what the map means.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final, Literal

_MEANINGS: Final = {
    "solid": r"\b(colli[sd]\w*|block(ing|ed|ers?)|solids?|obstacles?|impassable)\b",
    "wall": r"\b(wall|barrier)s?$",
    "door": r"\b(door|doorway|portal|exit|entrance|teleport|teleporter|warp|transition)s?$",
    "start": r"^(player|(player ?)?(start|spawn|spawner)( ?point| position)?)s?$",
}
_DECORATION: Final = r"\b(no[nt]?|without|ignore|deco\w*|b(g|ack\w*)|fake|shadows?|above|top|colou?r)\b"


@lru_cache(1024)
def suggests(meaning: Literal["solid", "wall", "door", "start"], name: str) -> bool:
    """Whether a name's words have a meaning. `StoneWalls2` is a wall, unlike `no_walls` and `wallpaper`."""
    words = " ".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)).lower().removesuffix(" layer")
    return bool(re.search(_MEANINGS[meaning], words)) and not re.search(_DECORATION, words)


def spelled_as(name: object, known: Iterable[str]) -> str | None:
    """Return the known name that is `name` in any case, if there is one. Raises ValueError for several."""
    matches = sorted({each for each in known if each.lower() == str(name).lower()})
    if len(matches) > 1:
        raise ValueError(f"{' and '.join(map(repr, matches))} differ only in letter case; rename one")
    return matches[0] if matches else None


class CaselessDict(dict[str, Any]):
    """Keeps the spelling of its keys, and finds them in any case."""

    def __missing__(self, key: str) -> Any:
        if (spelling := spelled_as(key, self)) is None:
            raise KeyError(key)
        return self[spelling]

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or spelled_as(key, self) is not None

    def get(self, key: str, default: Any = None) -> Any:
        """Like `dict.get`, which would bypass `__missing__`."""
        return self[key] if key in self else default
