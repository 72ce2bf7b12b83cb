"""Lets games keep the fields and methods whose names `Entity` and `Avatar` have taken in later releases."""

from __future__ import annotations

import sys
from inspect import get_annotations
from typing import Any, Final

from connserver.protocol.objects import NO_DEFAULT

NEWER_MEMBERS: Final = frozenset({"elevation", "launch", "on_arrive", "track"})
"""A game's own definition replaces these, so the server must not rely on them."""

_UNEVALUATED: Final[dict[str, Any]] = {"format": 3} if sys.version_info >= (3, 14) else {}
"""`annotationlib.Format.FORWARDREF`, because annotations can name classes that do not exist yet."""


def prefer_game_members(cls: type) -> None:
    """Hide the newer members where inheritance does not: for later base classes, and required fields."""
    game_classes = [base for base in cls.__mro__ if not base.__module__.startswith("connserver.world.")]
    for name in NEWER_MEMBERS:
        owners = [base for base in cls.__mro__ if name in vars(base)]
        if not owners or owners[0] in game_classes:
            continue
        if definitions := [vars(base)[name] for base in owners if base in game_classes]:
            setattr(cls, name, definitions[0])
        elif any(name in get_annotations(base, **_UNEVALUATED) for base in game_classes):
            setattr(cls, name, NO_DEFAULT)
