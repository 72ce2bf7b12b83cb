"""Sends each player the changes in the cells around the avatar, within the world's byte budget.

A row is packed once per change, and a frame concatenates rows. The players in one cell form an *audience*,
which shares one selection of rows, and one frame unless a player has news of its own. In a crowd the audience
has a backlog, from which it takes the rows that are nearest and have waited longest. What only one player
lacks, because it has moved or has just arrived, is sent from the rest of that player's budget.

Invariant: a client gets no entity outside the cells around its avatar, and no private field but its avatar's.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable
from functools import cached_property
from math import hypot
from operator import itemgetter
from typing import Final, TypeVar

from msgspec import Struct, field

from connserver.cluster.messages import OutputKind
from connserver.protocol.packing import array_header, map_header, reusable_packer
from connserver.world.places import split_place
from partition.group.messaging.operations import ZoneEvent
from partition.group.turn import TurnBuilder
from partition.group.worlds.entries import NOWHERE, Entry, Player
from partition.group.worlds.zone import AROUND, IN_VIEW, Zone, out_of_view

T = TypeVar("T")

SHARED_PART: Final = 0.75
"""The part of the budget for an audience's rows and events. The rest is for each player's own news."""

EVENTS_PART: Final = 0.5
"""The part of an audience's credit that events can take."""

SHARED_BURST_S: Final = 0.3
PLAYER_BURST_S: Final = 1.0
"""For how long unused budget accumulates. A player who arrives in a zone has the full burst."""

SNAPSHOT_OVERDRAFT_S: Final = 3.0
"""How far a full snapshot can overdraw the budget. What it omits disappears from the screen until it is
sent.
"""

_FRAME: Final = OutputKind.FRAME

_pack = reusable_packer()


class Audience(Struct, eq=False):
    """The players in one cell.

    * `in_view`: looks up all of its `cells` in a table at once.
    * `backlog`: the changed entries that the players lack, each with the time of its change.
    """

    cell: int
    cells: tuple[int, ...]
    in_view: itemgetter[tuple[int, ...]]
    credit: float
    backlog: dict[Entry, float] = field(default_factory=dict)
    players: list[Player] = field(default_factory=list)


class _Content(Struct, gc=False):
    """What a frame says about other entities. `rows` has `count` packed items, for the IDs in `included`
    that are in view.
    """

    count: int
    rows: bytes
    included: Container[str]
    gone: list[Entry]
    events: list[ZoneEvent]


class Publication:
    """The frames of one tick of one zone."""

    def __init__(self, zone: Zone, turn: TurnBuilder) -> None:
        self._zone = zone
        self._turn = turn
        now = self._now = turn.world_time
        budget = zone.world.declared.bytes_per_s
        self._allowance = budget * max(now - zone.published_at, 0.0)
        self._max_shared_credit = budget * SHARED_PART * SHARED_BURST_S
        self._max_credit = budget * PLAYER_BURST_S
        self._head = _pack({"msg": "room.shared", "room": zone.name, "t": round(now, 3)})[1:]
        self._changed: defaultdict[int, list[Entry]] = defaultdict(list)
        self._left: defaultdict[int, list[Entry]] = defaultdict(list)
        self._events: defaultdict[int, list[ZoneEvent]] = defaultdict(list)
        self._gone: defaultdict[int, list[Entry]] = defaultdict(list)
        """The entries that are no longer seen from a cell."""
        self._gone_by_move: dict[Player, list[Entry]] = {}
        """The entries that have dropped out of the view of the players who have changed cells."""

    def send(self) -> None:
        """Send the frames, and start collecting the changes for the next ones."""
        zone = self._zone
        if zone.by_binding:
            self._sort_changes()
        self._form_audiences()
        for audience in zone.audiences.values():
            self._serve(audience)
        zone.changed_items.update(dict.fromkeys(self._changed, ()))
        zone.published_at = self._now
        zone.end_publication()

    def _sort_changes(self) -> None:
        zone = self._zone
        for entry in zone.unpublished.values():
            cell, before = entry.cell, entry.published_cell
            if cell in zone.watchers:
                self._changed[cell].append(entry)
                zone.changed_items[cell] += (entry.item,)
            if before != cell:
                self._left[before].append(entry)
                for offset in out_of_view(before, cell):
                    self._gone[before + offset].append(entry)
        for event in zone.events:
            self._events[zone.cell_at(event.x, event.y)].append(event)

    # --- who sees what ---

    def _form_audiences(self) -> None:
        """Group the players by cell, and note what those who have moved lack or no longer see."""
        zone, audiences = self._zone, dict[int, Audience]()
        former, zone.audiences = zone.audiences, audiences
        for player in zone.by_binding.values():
            cell = player.entry.cell
            audience = audiences.get(cell)
            if audience is None:
                audience = audiences[cell] = former.get(cell) or self._new_audience(cell)
                audience.players = [player]
            else:
                audience.players.append(player)
            if player.needs_snapshot:
                player.backlog = []
                if player.cell == NOWHERE:
                    player.credit = self._max_credit
                self._add_to_backlog(player, zone.entries_in(audience.cells))
            elif player.cell != cell:
                self._move_view(player, former.get(player.cell), audience)
            player.cell = cell

    def _new_audience(self, cell: int) -> Audience:
        cells = tuple(map(cell.__add__, AROUND))
        return Audience(cell, cells, itemgetter(*cells), self._max_shared_credit)

    def _move_view(self, player: Player, before: Audience | None, audience: Audience) -> None:
        zone, old, new = self._zone, player.cell, audience.cell
        lacking = zone.entries_in(map(new.__add__, out_of_view(new, old)))
        if before is not None and before.backlog:
            lacking += [entry for entry in before.backlog if entry not in audience.backlog]
        self._add_to_backlog(player, lacking)
        behind = list(map(old.__add__, out_of_view(old, new)))
        seen = zone.entries_in(behind) + _in_cells(self._left, behind)
        self._gone_by_move[player] = [entry for entry in seen if entry.cell - new not in IN_VIEW]

    def _add_to_backlog(self, player: Player, entries: list[Entry]) -> None:
        x, y = player.entry.route.position(self._now)
        backlog = list(dict.fromkeys((*player.backlog, *entries))) if player.backlog else entries
        player.backlog = sorted(backlog, key=lambda entry: -hypot(entry.x - x, entry.y - y))

    # --- the audience's selection ---

    def _serve(self, audience: Audience) -> None:
        shared, exact_events = self._select(audience)
        targets: dict[int, list[int]] = {}
        frame = b""
        for player in audience.players:
            player.credit = min(player.credit + self._allowance, self._max_credit)
            events = self._events_for(player, exact_events) if exact_events else exact_events
            if (
                player.ack != player.sent_ack
                or player.entry.row is not player.sent_row
                or player.own != player.sent_own
                or player.needs_snapshot
                or player.backlog
                or events
                or player in self._gone_by_move
            ):
                self._send_own(player, shared, events)
            elif shared.count or shared.gone or shared.events:
                assert player.controller is not None
                gateway, connection = player.controller.binding
                targets.setdefault(gateway, []).append(connection)
                frame = frame or self._pack_frame(shared, [], [])
                player.credit -= len(frame)
        for gateway, connections in targets.items():
            self._turn.output(gateway, connections, _FRAME, frame, reads=False)

    def _select(self, audience: Audience) -> tuple[_Content, list[ZoneEvent]]:
        """Return what the whole audience gets, and the events that depend on a player's exact position."""
        credit = min(audience.credit + self._allowance * SHARED_PART, self._max_shared_credit)
        items: tuple[bytes, ...] = sum(audience.in_view(self._zone.changed_items), ())
        content = _Content(len(items), b"".join(items), self._zone.unpublished, self._gone[audience.cell], [])
        exact_events: list[ZoneEvent] = []
        if self._events and (events := _in_cells(self._events, audience.cells)):
            events, size = self._affordable_events(audience, events, credit * EVENTS_PART)
            credit -= size
            for event in events:
                (exact_events if event.radius else content.events).append(event)
        if audience.backlog or len(content.rows) > credit:
            urgent = self._most_urgent(audience, _in_cells(self._changed, audience.cells), credit)
            content.count, content.rows, content.included = len(urgent), b"".join(urgent.values()), urgent
        audience.credit = credit - len(content.rows)
        return content, exact_events

    def _affordable_events(
        self, audience: Audience, events: list[ZoneEvent], credit: float
    ) -> tuple[list[ZoneEvent], int]:
        """Return the events that fit, in their order, and their size. The farthest are dropped first, and
        those of the entities that emit most.
        """
        size = sum([len(event.data) for event in events])
        if size <= credit:
            return events, size
        (x, y), size, kept = self._center_of(audience), 0, set[int]()
        emitted, ranks = Counter[str](), []
        for index, event in enumerate(events):
            emitted[event.entity] += len(event.data)
            ranks.append((emitted[event.entity] * (1 + hypot(event.x - x, event.y - y)), index))
        for _, index in sorted(ranks):
            event = events[index]
            if size >= credit:
                break
            size += len(event.data)
            kept.add(index)
        return [event for index, event in enumerate(events) if index in kept], size

    def _most_urgent(self, audience: Audience, changed: list[Entry], credit: float) -> dict[str, bytes]:
        """Add changes to the backlog, and take out the items that fit. The last may overdraw the credit."""
        backlog, center, now = audience.backlog, audience.cell, self._now
        since = now - 1 / self._zone.world.declared.hz
        for entry in changed:
            backlog.setdefault(entry, since)
        x, y = self._center_of(audience)
        items = {}
        # Dividing by the size keeps a few large rows from delaying many small ones.
        for entry in sorted(
            backlog, key=lambda e: (backlog[e] - now) / ((1 + hypot(e.x - x, e.y - y)) * len(e.item))
        ):
            if credit <= 0:
                break
            del backlog[entry]
            if entry.cell - center in IN_VIEW:
                items[entry.id] = entry.item
                credit -= len(entry.item)
        return items

    def _center_of(self, audience: Audience) -> tuple[float, float]:
        players = audience.players
        return sum(p.entry.x for p in players) / len(players), sum(p.entry.y for p in players) / len(players)

    def _events_for(self, player: Player, events: list[ZoneEvent]) -> list[ZoneEvent]:
        x, y = player.entry.route.position(self._now)
        return [event for event in events if hypot(event.x - x, event.y - y) <= event.radius]

    # --- frames ---

    def _send_own(self, player: Player, shared: _Content, events: list[ZoneEvent]) -> None:
        """Send one player the audience's content together with its own."""
        is_full, row, values = player.needs_snapshot, player.entry.row, []
        fields = self._snapshot_fields(player) if is_full else []
        if is_full or row is not player.sent_row:
            values.append(b"\xa4self" + row)
        if is_full or player.own != player.sent_own:
            values.append(b"\xa3own" + player.own)
        if player.ack and (is_full or player.ack != player.sent_ack):
            fields.append(b"\xa3ack" + _pack(player.ack))
        if player.lost:
            fields.append(b"\xa4lost" + _pack(list(player.lost)))
            player.lost = None
        content, gone = shared, self._gone_by_move.get(player, [])
        if is_full or player.backlog or gone or events:
            items = self._catch_up(player, shared)
            content = _Content(
                shared.count + len(items),
                shared.rows + b"".join(items),
                (),
                [] if is_full else shared.gone + gone,
                shared.events + events,
            )
        frame = self._pack_frame(content, values, fields)
        player.sent_row, player.sent_own, player.sent_ack = row, player.own, player.ack
        player.needs_snapshot = False
        player.credit -= len(frame)
        assert player.controller is not None
        gateway, connection = player.controller.binding
        self._turn.output(gateway, [connection], _FRAME, frame, reads=False)

    def _catch_up(self, player: Player, shared: _Content) -> list[bytes]:
        """Take the items of the nearest entries out of a player's backlog, as far as its credit allows."""
        backlog, items, credit = player.backlog, [], player.credit - len(shared.rows)
        if player.needs_snapshot:
            credit += self._zone.world.declared.bytes_per_s * SNAPSHOT_OVERDRAFT_S
        while backlog and credit > 0:
            entry = backlog.pop()
            if entry.cell - player.cell in IN_VIEW and entry.id not in shared.included:
                items.append(entry.item)
                credit -= len(entry.item)
        return items

    def _snapshot_fields(self, player: Player) -> list[bytes]:
        fields = {"all": True, "epoch": player.entry.epoch, "avatar": player.entry.id}
        return [*(_pack(name) + _pack(value) for name, value in fields.items()), self._world_field]

    @cached_property
    def _world_field(self) -> bytes:
        """The packed description of the world, which all players need at once after a failover."""
        world, (map_name, instance) = self._zone.world, split_place(self._zone.region.place)
        description = {
            "hz": world.declared.hz,
            "sight": world.declared.sight,
            "kinds": [{"name": kind.kind.name, "fields": kind.public} for kind in world.kinds],
            "own": world.avatar.private,
            "map": {"name": map_name, "instance": instance, **world.declared.maps[map_name].describe()},
        }
        return _pack("world") + _pack(description)

    def _pack_frame(self, content: _Content, values: list[bytes], fields: list[bytes]) -> bytes:
        """Pack a `room.shared` message. The content is added to the packed items of its `set` (`values`), and
        to its other packed `fields`.
        """
        if content.gone:
            fields.append(b"\xa4gone" + _pack([["near", entry.id] for entry in content.gone]))
        if content.count:
            values.append(b"\xa4near" + map_header(content.count) + content.rows)
        if values:
            fields.append(b"\xa3set" + map_header(len(values)) + b"".join(values))
        if content.events:
            events = [event.data for event in content.events]
            fields.append(b"\xa6events" + array_header(len(events)) + b"".join(events))
        return map_header(3 + len(fields)) + self._head + b"".join(fields)


def _in_cells(by_cell: dict[int, list[T]], cells: Iterable[int]) -> list[T]:
    return [item for items in filter(None, map(by_cell.get, cells)) for item in items]
