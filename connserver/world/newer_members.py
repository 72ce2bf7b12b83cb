"""Lets games keep the fields and methods whose names `Entity` and `Avatar` have taken in later releases."""

from __future__ import annotations

from inspect import get_annotations
from typing import Final

from connserver.protocol.objects import NO_DEFAULT

NEWER_MEMBERS: Final = frozenset({"launch", "on_arrive", "track", "tracked"})
"""A game's own definition replaces these, so the server must not rely on them."""


def prefer_game_members(cls: type) -> None:
    """Hide the newer members where inheritance does not: for later base classes, and required fields."""
    game_classes = [base for base in cls.__mro__ if not base.__module__.startswith("connserver.world.")]
    for name in NEWER_MEMBERS:
        owners = [base for base in cls.__mro__ if name in vars(base)]
        if not owners or owners[0] in game_classes:
            continue
        if definitions := [vars(base)[name] for base in owners if base in game_classes]:
            setattr(cls, name, definitions[0])
        elif any(name in get_annotations(base) for base in game_classes):
            setattr(cls, name, NO_DEFAULT)
