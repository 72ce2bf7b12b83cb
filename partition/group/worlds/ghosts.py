"""Copies the entities near a border to the zones on its other side.

An awake zone sends each neighbor a numbered stream of volatile changes. A neighbor that is asleep ignores it
unless it contains an avatar. A neighbor that misses a number, as after a failover of either side, asks for
the whole set again. The ghosts of a stream that has gone silent expire.
"""

from __future__ import annotations

from math import inf
from typing import Final

from msgspec import Struct, field

from connserver.protocol.routes import read_route
from connserver.world.declarations import CELL_HYSTERESIS
from partition.group.core import Core
from partition.group.messaging.operations import GhostRow, Ghosts, GhostsWanted, ZoneEvent
from partition.group.worlds.entries import NOWHERE, Entry
from partition.group.worlds.layout import Region, neighbors_of, zone_address
from partition.group.worlds.zone import COLUMN, HANDOVER_GRACE_S, Zone
from partition.group.worlds.zones import ZoneRegistry

HEARTBEAT_S: Final = 1.0
SILENCE_S: Final = 3.0
REQUEST_INTERVAL_S: Final = 0.3
"""The shortest time between two requests for the whole set."""


class Link(Struct, eq=False):
    """The streams to and from one neighbor."""

    region: Region
    rows: list[GhostRow] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    handed_over: list[tuple[str, str]] = field(default_factory=list)
    events: list[ZoneEvent] = field(default_factory=list)
    number: int = 0
    sent_at: float = -inf
    had_avatar: bool = False

    expected: tuple[int, int] = (0, 0)
    """The stream and number of the next message from the neighbor."""
    heard_at: float = inf
    asked_at: float = -inf


class Borders:
    """A zone's links. `stream` identifies this run of the zone to its neighbors."""

    def __init__(self, zone: Zone, stream: int) -> None:
        self.stream = stream
        self.links = {region.name: Link(region) for region in neighbors_of(zone.world.declared, zone.region)}
        self._size = zone.cell_size
        self._range = zone.world.declared.ghost_range + CELL_HYSTERESIS
        self._by_cell: dict[int, tuple[Link, ...]] = {NOWHERE: ()}

    def links_of(self, cell: int) -> tuple[Link, ...]:
        """Return the neighbors whose avatars can see into a cell."""
        links = self._by_cell.get(cell)
        if links is None:
            left, top, reach = cell // COLUMN * self._size, cell % COLUMN * self._size, self._range
            links = self._by_cell[cell] = tuple(
                link
                for link in self.links.values()
                if link.region.left - reach - self._size < left < link.region.right + reach
                and link.region.top - reach - self._size < top < link.region.bottom + reach
            )
        return links


class GhostExchange:
    """Sends and receives the ghosts of a group's zones."""

    def __init__(self, core: Core, zones: ZoneRegistry) -> None:
        self._zones = zones
        self._dispatcher = core.dispatcher
        self._router = core.router
        self._turn = core.turn
        core.router.handle(Ghosts, self._on_ghosts)
        core.router.handle(GhostsWanted, self._on_wanted)

    def _borders(self, zone: Zone) -> Borders:
        if zone.borders is None:
            zone.borders = Borders(zone, 1 + self._dispatcher.random.getrandbits(40))
            zone.unshared |= {key: entry for key, entry in zone.entries.items() if entry.body}
        return zone.borders

    # --- sending ---

    def share_event(self, zone: Zone, event: ZoneEvent) -> None:
        """Queue an event of an awake zone for the neighbors whose players may get it."""
        for link in self._borders(zone).links_of(zone.cell_at(event.x, event.y)):
            link.events.append(event)

    def send(self, zone: Zone) -> None:
        """Send an awake zone's changes to its neighbors, and expire the ghosts of silent ones."""
        borders, now = self._borders(zone), self._turn.world_time
        self._collect(zone, borders)
        with_avatar = {link for player in zone.players.values() for link in player.entry.links}
        for link in borders.links.values():
            has_avatar = link in with_avatar
            has_news = (
                link.rows or link.gone or link.handed_over or link.events or has_avatar > link.had_avatar
            )
            if has_news or now - link.sent_at >= HEARTBEAT_S:
                link.had_avatar = has_avatar
                self._send(zone, borders, link, is_whole=False)
            if now - link.heard_at > SILENCE_S:
                link.heard_at, link.expected = inf, (0, 0)
                _drop_ghosts(zone, link.region.name, set())

    def connect(self, zone: Zone) -> None:
        """Ask for the ghosts of a zone that has just been loaded, without waiting for the neighbors'
        ticks.
        """
        self.send(zone)  # first, because it wakes the neighbors
        for link in self._borders(zone).links.values():
            self._router.send_volatile(link.region.address, GhostsWanted(link.region.name, zone.name))

    def stop(self, zone: Zone) -> None:
        """End the streams of a zone that is asleep, and drop its ghosts."""
        if zone.borders is not None:
            zone.borders = None
            for entry in list(zone.entries.values()):
                entry.links = ()
                if not entry.body and entry.cell != NOWHERE:
                    zone.remove(entry)
        zone.unshared.clear()

    def _collect(self, zone: Zone, borders: Borders) -> None:
        for entry in zone.unshared.values():
            links = borders.links_of(entry.cell) if entry.body else ()
            for link in entry.links if entry.links is not links else ():
                if not entry.body and entry.source:
                    link.handed_over.append((entry.id, entry.source))
                elif link not in links:
                    link.gone.append(entry.id)
            entry.links = links
            if links:
                row = _row_of(entry)
                for link in links:
                    link.rows.append(row)
        zone.unshared.clear()

    def _send(self, zone: Zone, borders: Borders, link: Link, *, is_whole: bool) -> None:
        link.number += 1
        ghosts = Ghosts(
            zone=link.region.name,
            source=zone.name,
            stream=borders.stream,
            number=link.number,
            row_format=zone.world.row_format,
            has_avatar=link.had_avatar,
            is_whole=is_whole,
            rows=link.rows,
            gone=link.gone,
            handed_over=link.handed_over,
            events=link.events,
        )
        link.rows, link.gone, link.handed_over, link.events, link.sent_at = (
            [],
            [],
            [],
            [],
            self._turn.world_time,
        )
        self._router.send_volatile(link.region.address, ghosts)

    def _on_wanted(self, wanted: GhostsWanted) -> None:
        zone = self._zones.awake.get(wanted.zone)
        borders = self._borders(zone) if zone is not None else None
        link = borders.links.get(wanted.by) if borders is not None else None
        if zone is not None and borders is not None and link is not None:
            self._collect(zone, borders)
            link.rows = [_row_of(entry) for entry in zone.entries.values() if link in entry.links]
            self._send(zone, borders, link, is_whole=True)

    # --- receiving ---

    def _on_ghosts(self, ghosts: Ghosts) -> None:
        # Volatile messages are not rerouted after a split, so this one may be for a zone that has moved away.
        may_wake = ghosts.has_avatar and self._router.is_local(zone_address(ghosts.zone))
        zone = self._zones.awake.get(ghosts.zone) or (self._zones.get(ghosts.zone) if may_wake else None)
        if zone is None or zone.world.row_format != ghosts.row_format:
            return
        if ghosts.has_avatar:
            self._zones.wake(zone)
        link, now = self._borders(zone).links.get(ghosts.source), self._turn.world_time
        if link is None:
            return
        if not ghosts.is_whole and (ghosts.stream, ghosts.number) != link.expected:
            if now - link.asked_at >= REQUEST_INTERVAL_S:
                link.asked_at = now
                self._router.send_volatile(link.region.address, GhostsWanted(ghosts.source, zone.name))
            return
        link.expected, link.heard_at = (ghosts.stream, ghosts.number + 1), now
        _apply(zone, ghosts, now)


def _apply(zone: Zone, ghosts: Ghosts, now: float) -> None:
    source, kinds = ghosts.source, zone.world.kinds
    for key in ghosts.gone:
        if (entry := zone.entries.get(key)) is not None and entry.source == source:
            zone.remove(entry)
    for key, destination in ghosts.handed_over:
        # The new zone's row may arrive before or after this. Waiting for it keeps the entity from flickering.
        if (entry := zone.entries.get(key)) is not None and entry.source == source:
            entry.source, entry.expires = destination, now + HANDOVER_GRACE_S
            zone.expiring[key] = entry
    for row in ghosts.rows:
        zone.update_ghost(
            row.id, row.epoch, source, row.user, kinds[row.kind], read_route(row.route), row.values, now
        )
    if ghosts.is_whole:
        _drop_ghosts(zone, source, {row.id for row in ghosts.rows})
    zone.events += ghosts.events


def _row_of(entry: Entry) -> GhostRow:
    return GhostRow(entry.id, entry.epoch, entry.user, entry.kind.number, entry.route.data, entry.values)


def _drop_ghosts(zone: Zone, source: str, kept: set[str]) -> None:
    for key, entry in list(zone.entries.items()):
        if entry.source == source and key not in kept and key not in zone.expiring:
            zone.remove(entry)
