"""Sends each player the changes in the cells around the avatar, within the world's byte budget.

A row is packed once per change, and a frame concatenates rows. The players in one cell form an *audience*,
which shares one selection of rows, and one frame unless a player has news of its own. In a crowd the audience
has a backlog, from which it takes the rows that are nearest and have waited longest. What only one player
lacks, because it has moved or has just arrived, is sent from the rest of that player's budget.

Invariant: a client gets no entity outside the cells around its avatar, and no private field but its avatar's.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import hypot
from typing import Final, TypeVar

from msgspec import Struct, field

from connserver.cluster.messages.updates import Acks, StateUpdate
from connserver.protocol.packing import array_header, map_header, reusable_packer
from connserver.protocol.records import pack_record
from connserver.world.places import split_place
from partition.group.messaging.operations import ZoneEvent
from partition.group.turn import TurnBuilder
from partition.group.worlds.entries import Entry, Player
from partition.group.worlds.zone import AROUND, IN_VIEW, Zone

T = TypeVar("T")

SHARED_PART: Final = 0.75
"""The part of the budget for an audience's rows and events. The rest is for each player's own news."""

EVENTS_PART: Final = 0.5
"""The part of an audience's credit that events can take."""

SHARED_BURST_S: Final = 0.3
PLAYER_BURST_S: Final = 1.0
"""For how long unused budget accumulates. A whole frame gets the player's full burst."""

_pack = reusable_packer()


class Audience(Struct, eq=False):
    """The players in one cell. `backlog`: the changed entries that they lack, each with the time of its
    change.
    """

    cell: int
    cells: tuple[int, ...]
    credit: float
    backlog: dict[Entry, float] = field(default_factory=dict)
    players: list[Player] = field(default_factory=list)


class _Content(Struct, gc=False):
    """What a frame says about other entities."""

    rows: list[Entry]
    gone: list[Entry]
    events: list[ZoneEvent]


class Publication:
    """The frames of one tick of one zone."""

    def __init__(self, zone: Zone, turn: TurnBuilder) -> None:
        self._zone = zone
        self._turn = turn
        now = self._now = turn.now
        self._budget = zone.world.declared.bytes_per_s
        self._allowance = self._budget * max(now - zone.published_at, 0.0)
        self._head = _pack({"msg": "room.shared", "room": zone.name, "t": round(now, 3)})[1:]
        self._changed: defaultdict[int, list[Entry]] = defaultdict(list)
        self._left: defaultdict[int, list[Entry]] = defaultdict(list)
        self._events: defaultdict[int, list[ZoneEvent]] = defaultdict(list)

    def send(self) -> None:
        """Send the frames, and start collecting the changes for the next ones."""
        zone = self._zone
        if zone.by_binding:
            for entry in zone.unpublished.values():
                self._changed[entry.cell].append(entry)
                if entry.published_cell != entry.cell:
                    self._left[entry.published_cell].append(entry)
            for event in zone.events:
                self._events[zone.cell_at(event.x, event.y)].append(event)
        former, zone.audiences = zone.audiences, {}
        gone_by_move = self._form_audiences(former)
        for audience in zone.audiences.values():
            self._serve(audience, gone_by_move)
        zone.published_at = self._now
        zone.end_publication()

    # --- who sees what ---

    def _form_audiences(self, former: dict[int, Audience]) -> dict[Player, list[Entry]]:
        """Group the players by cell. Returns the entries that have dropped out of the view of those who
        moved.
        """
        audiences, gone = self._zone.audiences, {}
        for player in self._zone.by_binding.values():
            cell = player.entry.cell
            audience = audiences.get(cell)
            if audience is None:
                burst = self._budget * SHARED_PART * SHARED_BURST_S
                audience = former.get(cell) or Audience(cell, tuple([cell + step for step in AROUND]), burst)
                audiences[cell], audience.players = audience, []
            audience.players.append(player)
            if player.needs_whole:
                player.backlog, player.credit = [], self._budget * PLAYER_BURST_S
                self._add_to_backlog(player, self._zone.entries_in(audience.cells))
            elif player.cell != cell:
                gone[player] = self._move_view(player, former.get(player.cell), audience)
            player.cell = cell
        return gone

    def _move_view(self, player: Player, before: Audience | None, audience: Audience) -> list[Entry]:
        zone, old, new = self._zone, player.cell, audience.cell
        lacking = zone.entries_in(cell for cell in audience.cells if cell - old not in IN_VIEW)
        if before is not None and before.backlog:
            lacking += [entry for entry in before.backlog if entry not in audience.backlog]
        self._add_to_backlog(player, lacking)
        behind = [old + step for step in AROUND if old + step - new not in IN_VIEW]
        moved = _in_cells(self._left, behind)
        return [entry for entry in (*zone.entries_in(behind), *moved) if entry.cell - new not in IN_VIEW]

    def _add_to_backlog(self, player: Player, entries: list[Entry]) -> None:
        x, y = player.entry.route.position(self._now)
        backlog = list(dict.fromkeys((*player.backlog, *entries))) if player.backlog else entries
        player.backlog = sorted(backlog, key=lambda entry: -hypot(entry.x - x, entry.y - y))

    # --- the audience's selection ---

    def _serve(self, audience: Audience, gone_by_move: dict[Player, list[Entry]]) -> None:
        shared, exact_events = self._select(audience)
        frame, targets, acks = b"", dict[int, list[int]](), Acks()
        if shared.rows or shared.gone or shared.events:
            frame = self._pack_frame(shared, b"", 0)
        max_credit, allowance = self._budget * PLAYER_BURST_S, self._allowance
        for player in audience.players:
            assert player.controller is not None
            gateway, connection = player.controller.binding
            player.credit = min(player.credit + allowance, max_credit)
            events = self._events_for(player, exact_events) if exact_events else []
            has_own_news = player.entry.row is not player.sent_row or player.own != player.sent_own
            if has_own_news or player.needs_whole or player.backlog or events or player in gone_by_move:
                self._send_own(player, shared, gone_by_move.get(player, []), events)
            elif frame or player.ack != player.sent_ack:
                player.credit -= len(frame)
                targets.setdefault(gateway, []).append(connection)
                if player.ack != player.sent_ack:
                    player.sent_ack = acks.setdefault(gateway, {})[connection] = player.ack
        if targets:
            self._send(targets, frame or self._pack_frame(shared, b"", 0), acks)

    def _select(self, audience: Audience) -> tuple[_Content, list[ZoneEvent]]:
        """Return what the whole audience gets, and the events that depend on a player's exact position."""
        cells, center, share = audience.cells, audience.cell, self._budget * SHARED_PART
        credit = min(audience.credit + self._allowance * SHARED_PART, share * SHARED_BURST_S)
        rows = _in_cells(self._changed, cells)
        gone = [entry for entry in _in_cells(self._left, cells) if entry.cell - center not in IN_VIEW]
        events = _in_cells(self._events, cells) if self._events else []
        if events:
            events, size = self._affordable_events(audience, events, credit * EVENTS_PART)
            credit -= size
        size = sum([len(entry.item) for entry in rows])
        if audience.backlog or size > credit:
            rows, size = self._most_urgent(audience, rows, credit)
        audience.credit = credit - size
        everyones = [event for event in events if not event.radius]
        return _Content(rows, gone, everyones), [event for event in events if event.radius]

    def _affordable_events(
        self, audience: Audience, events: list[ZoneEvent], credit: float
    ) -> tuple[list[ZoneEvent], int]:
        """Return the events that fit, in their order, and their size. The farthest are dropped first."""
        size = sum([len(event.data) for event in events])
        if size <= credit:
            return events, size
        (x, y), size, kept = self._center_of(audience), 0, set[int]()
        for index, event in sorted(enumerate(events), key=lambda item: hypot(item[1].x - x, item[1].y - y)):
            if size >= credit:
                break
            size += len(event.data)
            kept.add(index)
        return [event for index, event in enumerate(events) if index in kept], size

    def _most_urgent(
        self, audience: Audience, changed: list[Entry], credit: float
    ) -> tuple[list[Entry], int]:
        """Add changes to the backlog, and take out what fits. The last row may overdraw the credit."""
        backlog, center, now = audience.backlog, audience.cell, self._now
        since = now - 1 / self._zone.world.declared.hz
        for entry in changed:
            backlog.setdefault(entry, since)
        x, y = self._center_of(audience)
        rows, size = [], 0
        for entry in sorted(backlog, key=lambda e: (backlog[e] - now) / (1 + hypot(e.x - x, e.y - y))):
            if size >= credit:
                break
            del backlog[entry]
            if entry.cell - center in IN_VIEW:
                rows.append(entry)
                size += len(entry.item)
        return rows, size

    def _center_of(self, audience: Audience) -> tuple[float, float]:
        players = audience.players
        return sum(p.entry.x for p in players) / len(players), sum(p.entry.y for p in players) / len(players)

    def _events_for(self, player: Player, events: list[ZoneEvent]) -> list[ZoneEvent]:
        x, y = player.entry.route.position(self._now)
        return [event for event in events if hypot(event.x - x, event.y - y) <= event.radius]

    # --- frames ---

    def _send_own(self, player: Player, shared: _Content, gone: list[Entry], events: list[ZoneEvent]) -> None:
        """Send one player the audience's content together with its own."""
        assert player.controller is not None
        is_whole, row, own = player.needs_whole, player.entry.row, b""
        count = 0
        if is_whole or row is not player.sent_row:
            own, count = b"\xa4self" + row, 1
        if is_whole or player.own != player.sent_own:
            own, count = b"%b\xa3own%b" % (own, player.own), count + 1
        content = _Content(
            shared.rows + self._catch_up(player, shared.rows) if player.backlog else shared.rows,
            [] if is_whole else shared.gone + gone,
            shared.events + events,
        )
        frame = self._pack_frame(content, own, count, self._whole_fields(player) if is_whole else {})
        gateway, connection = player.controller.binding
        acks = {gateway: {connection: player.ack}} if is_whole or player.ack != player.sent_ack else {}
        player.needs_whole, player.sent_row, player.sent_own, player.sent_ack = (
            False,
            row,
            player.own,
            player.ack,
        )
        player.credit -= len(frame)
        self._send({gateway: [connection]}, frame, acks)

    def _catch_up(self, player: Player, included: list[Entry]) -> list[Entry]:
        """Take the nearest entries out of a player's backlog, as far as its credit allows."""
        backlog, rows, skipped = player.backlog, [], set(included)
        credit = player.credit - sum([len(entry.item) for entry in included])
        while backlog and credit > 0:
            entry = backlog.pop()
            if entry.cell - player.cell in IN_VIEW and entry not in skipped:
                rows.append(entry)
                credit -= len(entry.item)
        return rows

    def _whole_fields(self, player: Player) -> dict[str, object]:
        world, (map_name, instance) = self._zone.world, split_place(self._zone.region.place)
        description = {
            "hz": world.declared.hz,
            "sight": world.declared.sight,
            "kinds": [{"name": kind.kind.name, "fields": kind.public} for kind in world.kinds],
            "own": world.avatar.private,
            "map": {"name": map_name, "instance": instance, **world.declared.maps[map_name].describe()},
        }
        return {"all": True, "epoch": player.entry.epoch, "avatar": player.entry.id, "world": description}

    def _pack_frame(
        self, content: _Content, own: bytes, own_count: int, extra: dict[str, object] | None = None
    ) -> bytes:
        """Pack a `room.shared` message. `own` holds `own_count` packed items for its `set`."""
        parts, count = [b"", self._head], 3
        if extra:
            parts.append(_pack(extra)[1:])
            count += len(extra)
        if content.gone:
            parts += b"\xa4gone", _pack([["near", entry.id] for entry in content.gone])
            count += 1
        if content.rows or own_count:
            parts += b"\xa3set", map_header(own_count + bool(content.rows)), own
            if content.rows:
                parts += b"\xa4near", map_header(len(content.rows)), *[entry.item for entry in content.rows]
            count += 1
        if content.events:
            parts += (
                b"\xa6events",
                array_header(len(content.events)),
                *[event.data for event in content.events],
            )
            count += 1
        parts[0] = map_header(count)
        return b"".join(parts)

    def _send(self, targets: dict[int, list[int]], frame: bytes, acks: Acks) -> None:
        update = StateUpdate(self._zone.name, frame, b"", b"", acks, is_world=True)
        self._turn.state_update(targets, pack_record(update))


def _in_cells(by_cell: dict[int, list[T]], cells: Iterable[int]) -> list[T]:
    return [item for items in filter(None, map(by_cell.get, cells)) for item in items]
