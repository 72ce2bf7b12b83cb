"""Copies the entities near a border to the zones on its other side.

An awake zone sends each neighbor a numbered stream of volatile changes. A neighbor that is asleep ignores it
unless it contains an avatar or a projectile. A neighbor that misses a number, as after a failover of either
side, asks for the whole set again. The ghosts of a stream that has gone silent expire.

Within a group, the messages carry no rows. The ghosts share the rows and cells of their originals instead.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from math import inf
from typing import Final

from msgspec import Struct, field

from connserver.world.declarations import CELL_HYSTERESIS, HANDOVER_MARGIN, VIEW_CELLS
from partition.features.core import Core
from partition.features.worlds.entries import NOWHERE, Entry
from partition.features.worlds.layout import Region
from partition.features.worlds.zone import COLUMN, Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.messages.world_operations import GhostRow, Ghosts, GhostsWanted, ZoneEvent

LEAD_TILES: Final = 2.5
"""A neighbor gets an entity this far before any of its avatars could see it, to cover the transit time."""

HEARTBEAT_S: Final = 1.0
SILENCE_S: Final = 3.0
REQUEST_INTERVAL_S: Final = 0.3
"""The shortest time between two requests for the whole set."""


class Link(Struct, eq=False):
    """The streams to and from one neighbor."""

    region: Region
    is_local: bool
    """Whether the neighbor is in this group."""
    changed: dict[str, Entry] = field(default_factory=dict)
    """By entity ID. Like the next three fields, it collects the contents of the next message."""
    gone: list[str] = field(default_factory=list)
    handed_over: list[tuple[str, str]] = field(default_factory=list)
    """(entity ID, its new zone)."""
    events: list[ZoneEvent] = field(default_factory=list)
    number: int = 0
    """The number of the last message sent."""
    sent_at: float = -inf
    avatars: int = 0
    """How many of the zone's avatars and projectiles are near enough to keep the neighbor awake."""
    had_avatar: bool = False
    """Whether the last message has told the neighbor to stay awake."""

    expected: tuple[int, int] = (0, 0)
    """The stream and number of the next message from the neighbor. No stream is 0, so (0, 0) fits none."""
    heard_at: float = inf
    """The world time of the last accepted message, or infinity while the zone lacks these ghosts."""
    asked_at: float = -inf
    """When a gap in the stream last made the zone ask for the whole set."""


class LinksInReach(dict[int, tuple[Link, ...]]):
    """For each cell, the links to the zones that are less than `reach` tiles away from it."""

    def __init__(self, links: Collection[Link], cell_size: float, reach: float) -> None:
        self._links = links
        self._size = cell_size
        self._reach = reach
        self._distinct: dict[tuple[Link, ...], tuple[Link, ...]] = {}
        """Lets cells with the same links share one tuple."""
        self[NOWHERE] = ()

    def __missing__(self, cell: int) -> tuple[Link, ...]:
        left, top = cell // COLUMN * self._size, cell % COLUMN * self._size
        reach = self._reach
        links = tuple(
            link
            for link in self._links
            if link.region.left - reach - self._size < left < link.region.right + reach
            and link.region.top - reach - self._size < top < link.region.bottom + reach
        )
        return self.setdefault(cell, self._distinct.setdefault(links, links))


class Borders:
    """A zone's links. `stream` identifies this run of the zone to its neighbors."""

    def __init__(self, zone: Zone, stream: int, is_local: Callable[[int], bool]) -> None:
        world = zone.world.declared
        size = zone.cell_size
        self.stream = stream
        self.links = {each.name: Link(each, is_local(each.address)) for each in zone.adjacent}
        self.seeing = LinksInReach(
            self.links.values(), size, HANDOVER_MARGIN + VIEW_CELLS * size + LEAD_TILES
        )
        """The neighbors whose avatars can see into a cell."""
        self._woken = LinksInReach(self.links.values(), size, world.ghost_range + CELL_HYSTERESIS)
        """The neighbors that an avatar in a cell keeps awake, so that they are ready before it sees them."""

    def collect(self, unshared: dict[str, Entry]) -> None:
        """Move changed entries to the links of the neighbors that see them."""
        for key, entry in unshared.items():
            # An entry with a source has been handed over, and its new zone shares it from now on.
            cell = NOWHERE if entry.source else entry.cell
            if cell != entry.shared_cell:
                self._relink(entry, cell)
            for link in entry.links:
                link.changed[key] = entry
        unshared.clear()

    def _relink(self, entry: Entry, cell: int) -> None:
        """Link an entry to the neighbors that see its new cell, and tell the others that it has left."""
        if entry.kind.is_avatar or entry.kind.flight:
            for link in self._woken[entry.shared_cell]:
                link.avatars -= 1
            for link in self._woken[cell]:
                link.avatars += 1
        links = self.seeing[cell]
        for link in entry.links:
            if link not in links:
                link.changed.pop(entry.id, None)
                if entry.source:
                    link.handed_over.append((entry.id, entry.source))
                else:
                    link.gone.append(entry.id)
        entry.links = links
        entry.shared_cell = cell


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
            zone.borders = Borders(zone, 1 + self._dispatcher.random.getrandbits(40), self._router.is_local)
            zone.unshared |= {key: entry for key, entry in zone.entries.items() if entry.body}
        return zone.borders

    def unheard_neighbors(self, zone: Zone) -> list[Region]:
        """Return the neighbors whose ghosts an awake zone lacks."""
        return [link.region for link in self._borders(zone).links.values() if link.heard_at == inf]

    # --- sending ---

    def share_event(self, zone: Zone, event: ZoneEvent) -> None:
        """Queue an event of an awake zone for its players, and for the neighbors whose players may get it."""
        zone.events.append(event)
        for link in self._borders(zone).seeing[zone.cell_at(event.x, event.y)]:
            link.events.append(event)

    def send(self, zone: Zone) -> bool:
        """Send an awake zone's changes to its neighbors, and expire the ghosts of silent ones.

        Returns whether any entity has changed in sight of another group.
        """
        borders = self._borders(zone)
        now = self._turn.world_time
        borders.collect(zone.unshared)
        reaches_other_group = False
        for link in borders.links.values():
            if link.changed and not link.is_local:
                reaches_other_group = True
            has_avatar = link.avatars > 0
            must_wake = has_avatar and not link.had_avatar
            has_news = link.changed or link.gone or link.handed_over or link.events or must_wake
            if has_news or now - link.sent_at >= HEARTBEAT_S:
                link.had_avatar = has_avatar
                self._send(zone, borders, link, is_whole=False)
            if now - link.heard_at > SILENCE_S:
                link.heard_at = inf
                link.expected = (0, 0)
                _drop_ghosts(zone, link.region.name, set())
        return reaches_other_group

    def send_to_other_groups(self) -> None:
        """Between ticks, send the changes of the zones with players to their neighbors in other groups."""
        for zone in self._zones.awake.values():
            if zone.players and (borders := zone.borders) is not None:
                borders.collect(zone.unshared)
                for link in borders.links.values():
                    if link.changed and not link.is_local:
                        self._send(zone, borders, link, is_whole=False)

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
                entry.shared_cell = NOWHERE
                if not entry.body and entry.cell != NOWHERE:
                    zone.remove(entry)
        zone.unshared.clear()

    def _send(self, zone: Zone, borders: Borders, link: Link, *, is_whole: bool) -> None:
        changed = link.changed
        now = self._turn.world_time
        link.number += 1
        ghosts = Ghosts(
            zone=link.region.name,
            source=zone.name,
            stream=borders.stream,
            number=link.number,
            row_format=zone.world.row_format,
            has_avatar=link.had_avatar,
            is_whole=is_whole,
            rows=[] if link.is_local else list(map(_row_of, changed.values())),
            gone=link.gone,
            handed_over=link.handed_over,
            events=link.events,
        )
        link.changed = {}
        link.gone = []
        link.handed_over = []
        link.events = []
        link.sent_at = now
        if not link.is_local:
            self._router.send_volatile(link.region.address, ghosts)
        elif (neighbor := self._receive(ghosts, now)) is not None:
            neighbor.mirror(changed.values(), zone)
            if is_whole:
                _drop_ghosts(neighbor, zone.name, changed)

    def _on_wanted(self, wanted: GhostsWanted) -> None:
        zone = self._zones.awake.get(wanted.zone)
        borders = self._borders(zone) if zone is not None else None
        link = borders.links.get(wanted.by) if borders is not None else None
        if zone is not None and borders is not None and link is not None:
            zone.advance(self._turn.world_time)  # it may have been asleep until now
            borders.collect(zone.unshared)
            link.changed = {key: entry for key, entry in zone.entries.items() if link in entry.links}
            self._send(zone, borders, link, is_whole=True)

    # --- receiving ---

    def _on_ghosts(self, ghosts: Ghosts) -> None:
        now = self._turn.world_time
        if (zone := self._receive(ghosts, now)) is not None:
            for row in ghosts.rows:
                zone.update_ghost(row, ghosts.source, now)
            if ghosts.is_whole:
                _drop_ghosts(zone, ghosts.source, {row.id for row in ghosts.rows})

    def _receive(self, ghosts: Ghosts, now: float) -> Zone | None:
        """Apply all of a message but its rows, and return its zone. None if the zone ignores the message."""
        zone = self._zones.awake.get(ghosts.zone)
        source = ghosts.source
        if zone is None and ghosts.has_avatar:
            zone = self._zones.get_if_local(ghosts.zone)
        if zone is None or zone.world.row_format != ghosts.row_format:
            return None
        if ghosts.has_avatar and not zone.players:  # its own players keep it awake
            self._zones.wake(zone)
        link = self._borders(zone).links.get(source)
        if link is None:
            return None
        if not ghosts.is_whole and (ghosts.stream, ghosts.number) != link.expected:
            if now - link.asked_at >= REQUEST_INTERVAL_S:
                link.asked_at = now
                self._router.send_volatile(link.region.address, GhostsWanted(source, zone.name))
            return None
        link.expected = (ghosts.stream, ghosts.number + 1)
        link.heard_at = now
        for key in ghosts.gone:
            if (entry := zone.entries.get(key)) is not None and entry.source == source:
                zone.remove(entry)
        for key, destination in ghosts.handed_over:
            # The new zone's row may arrive before or after this. Waiting for it prevents flicker.
            if (entry := zone.entries.get(key)) is not None and entry.source == source:
                zone.hand_over(entry, destination, now)
        zone.events += ghosts.events
        return zone


def _row_of(entry: Entry) -> GhostRow:
    return GhostRow(entry.id, entry.epoch, entry.user, entry.kind.number, entry.route.data, entry.values)


def _drop_ghosts(zone: Zone, source: str, kept: Container[str]) -> None:
    for key, entry in list(zone.entries.items()):
        if entry.source == source and key not in kept and key not in zone.expiring:
            zone.remove(entry)
