"""Interest management: queues a tick's changes and events for the players who see them.

A player subscribes to the cells around the avatar, and a change is pushed to the subscribers of its cell. The
work is therefore proportional to what clients are told, whatever the size of the zone.

Invariant: a client that applies its player's `gone` and `rows` has exactly the entities in those cells.
"""

from __future__ import annotations

from math import dist, hypot
from typing import Final

from connserver.world.places import Point
from partition.group.worlds.entries import NOWHERE, Entry, Player
from partition.group.worlds.zone import IN_VIEW, Zone, out_of_view

TYPICAL_ITEM_BYTES: Final = 128
"""The items of most entities are smaller than this."""


def queue_news(zone: Zone, now: float) -> None:
    """Queue all that has happened since the last frames."""
    # The changes go to the former views, which then match the grid and can be moved over it.
    _queue_changes(zone, now)
    for player in zone.by_binding.values():
        if player.needs_snapshot:
            zone.subscribe(player, NOWHERE)
            player.rows, player.gone, player.events = {}, {}, {}
        if player.cell != player.entry.cell:
            _move_view(zone, player)
    if zone.events:
        _queue_events(zone, now)


def _queue_changes(zone: Zone, now: float) -> None:
    subscribers = zone.subscribers
    for key, entry in zone.unpublished.items():
        cell, before, item = entry.cell, entry.published_cell, entry.item
        if item is not entry.published_item:
            entry.published_item, entry.changed_at = item, now
            for player in subscribers.get(cell, ()):
                player.rows[key] = item
        else:
            for player in subscribers.get(cell, ()):
                if before - player.cell not in IN_VIEW:
                    player.rows[key] = item
        if before != cell:
            for player in subscribers.get(before, ()):
                if cell - player.cell not in IN_VIEW:
                    player.gone[key] = None
                    player.rows.pop(key, None)


def _move_view(zone: Zone, player: Player) -> None:
    cells, rows, gone = zone.cells, player.rows, player.gone
    old, new = player.cell, player.entry.cell
    zone.subscribe(player, new)
    entered: list[Entry] = []
    for offset in out_of_view(new, old):
        if entries := cells.get(new + offset):
            entered += entries.values()
    if old == NOWHERE or len(entered) * TYPICAL_ITEM_BYTES > player.credit:  # they may take several frames
        x, y = player.entry.x, player.entry.y
        entered.sort(key=lambda entry: hypot(entry.x - x, entry.y - y))
    for entry in entered:
        rows[entry.id] = entry.item
    if gone:  # an entity that has moved along with the avatar stays in view
        gone = player.gone = {key: None for key in gone if key not in rows}
    for offset in out_of_view(old, new):
        for key in cells.get(old + offset, ()):
            gone[key] = None
            if key in rows:
                del rows[key]


def _queue_events(zone: Zone, now: float) -> None:
    subscribers = zone.subscribers
    positions: dict[Player, Point] = {}
    for index, event in enumerate(zone.events):
        players, data = subscribers.get(zone.cell_at(event.x, event.y), ()), event.data
        if not event.radius:
            for player in players:
                player.events[index] = data
            continue
        origin = event.x, event.y
        for player in players:
            if (position := positions.get(player)) is None:
                position = positions[player] = player.entry.route.position(now)
            if dist(position, origin) <= event.radius:
                player.events[index] = data
