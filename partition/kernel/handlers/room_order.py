"""Records on a handler's room effects which earlier ones they must follow.

Joins and leaves go through the user's group. Events, starts and closes go straight to the room's group. Each
route keeps its own order, so only a handler that mixes them needs this. `partition.features.rooms.effects`
acts on the result.
"""

from __future__ import annotations

from collections import defaultdict

from msgspec.structs import replace

from partition.kernel.handlers.effects import CallEffect, RoomClose, RoomJoin, RoomOrder, RoomSend, RoomStart

_DIRECT = (RoomSend, RoomStart, RoomClose)
_MAY_BE_REORDERED = frozenset({RoomJoin, RoomStart})


def with_room_order(effects: list[CallEffect]) -> list[CallEffect]:
    """Return the effects, with `order` set on those of rooms that are addressed by both routes."""
    if _MAY_BE_REORDERED.isdisjoint(map(type, effects)):
        return effects
    rooms = {effect.room for effect in effects if isinstance(effect, _DIRECT)}
    earlier: defaultdict[str, _EarlierEffects] = defaultdict(_EarlierEffects)
    ordered = list(effects)
    for position, effect in enumerate(effects):
        if isinstance(effect, RoomJoin | RoomSend | RoomStart | RoomClose) and effect.room in rooms:
            ordered[position] = replace(effect, order=earlier[effect.room].add(effect))
    return ordered


class _EarlierEffects:
    """What a handler has done to one room so far."""

    def __init__(self) -> None:
        self._awaited: tuple[int, ...] = ()
        """The joins that the last start or close waits for. Whatever follows it must wait as long."""
        self._joined: list[int] = []
        """The joins since then."""
        self._without_event: list[int] = []
        """The joins since the last event."""
        self._removed: set[int] = set()
        self._is_closed = False

    def add(self, effect: RoomJoin | RoomSend | RoomStart | RoomClose) -> RoomOrder:
        """Note the next effect, and return what it follows."""
        if isinstance(effect, RoomSend):
            return self._add_event()
        if isinstance(effect, RoomJoin):
            return self._add_move(effect)
        self._awaited += tuple(self._joined)
        self._joined.clear()
        order = RoomOrder(self._awaited, self._is_closed)
        if isinstance(effect, RoomClose):
            self._is_closed = True
        return order

    def _add_event(self) -> RoomOrder:
        if self._is_closed:
            return RoomOrder((*self._awaited, *self._joined), follows_removal=True)
        # The room needs to hear of each newcomer once. The last one is repeated, as it may create the room.
        newcomers = self._without_event or self._joined[-1:]
        self._without_event = []
        return RoomOrder(tuple(newcomers))

    def _add_move(self, effect: RoomJoin) -> RoomOrder:
        user = effect.user
        own_joins = (user,) * self._joined.count(user)
        order = RoomOrder(self._awaited + own_joins, self._is_closed or user in self._removed)
        if effect.join:
            self._joined.append(user)
            self._without_event.append(user)
        else:
            self._removed.add(user)
        return order
