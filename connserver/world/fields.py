"""The markers that say who sees a field of an entity."""

from __future__ import annotations

from dataclasses import dataclass
from inspect import getattr_static
from typing import Any, Final, cast

from connserver.protocol.objects import Sensitive, Transient
from connserver.world.speed import SpeedField

_TABLE: Final = "_visible_fields"


@dataclass(frozen=True, slots=True)
class Visible:
    """The marker that `nearby` and `own` leave in the class body."""

    default: Any
    is_public: bool
    fast: bool


def nearby[T](default: T, *, fast: bool = False) -> T:
    """Declare a field of an entity that nearby players and entities see: `name: str = nearby("")`.

    With `fast`, changes are not committed, so a failover sets the value back by up to half a second. A
    subclass can give the field another default with a plain assignment.

    Example:

        from connserver.world import Entity, nearby

        class Wolf(Entity):
            hp: int = nearby(20, fast=True)
    """
    return cast(T, Visible(default, is_public=True, fast=fast))


def own[T](default: T, *, fast: bool = False) -> T:
    """Declare a field of an avatar that only its player sees. For `fast`, see `nearby`.

    Example:

        from connserver.world import Avatar, own

        class Hero(Avatar):
            gold: int = own(0)
    """
    return cast(T, Visible(default, is_public=False, fast=fast))


def resolve_markers(cls: type) -> None:
    """Record who sees each field of a new class, and turn its markers into those of ordinary objects."""
    table: dict[str, Visible] = {}
    for base in reversed(cls.__mro__):
        own_table = vars(base).get(_TABLE)
        for name in table.keys() & vars(base).keys():
            if own_table is None:  # a mixin, or the new class itself, whose markers are still in place
                hides_field = isinstance(vars(base)[name], Sensitive)
            else:
                hides_field = name not in own_table
            if hides_field:
                del table[name]  # a class that hides a field does so for its subclasses too
        table |= own_table or {}
        table |= {name: value for name, value in vars(base).items() if isinstance(value, Visible)}
    for name, marker in list(table.items()):
        value = getattr_static(cls, name)
        if isinstance(value, (Transient, Sensitive)):
            if name in vars(cls):
                del table[name]  # the subclass hides it
        elif not isinstance(value, property):
            default = value.default if isinstance(value, Visible) else value
            setattr(cls, name, Transient(default) if marker.fast else default)
    speed = getattr_static(cls, "speed")
    if type(speed) is Transient:
        cast(Any, cls).speed = SpeedField(speed.default)
    setattr(cls, _TABLE, table)


def visible_fields(cls: type, *, public: bool) -> tuple[str, ...]:
    """Return the names of the fields that were declared with `nearby`, or else with `own`."""
    table: dict[str, Visible] = getattr(cls, _TABLE)
    return tuple(name for name, marker in table.items() if marker.is_public == public)
