"""Sends each player one frame per tick with what is queued for it, within the world's byte budget.

A row is packed once per change, and a frame concatenates rows. The budget is a token bucket, the player's
*credit*. A frame that would exceed it has only a selection of the rows and events. What cannot wait, such as
the avatar's own fields, then becomes *debt*, which is repaid gradually so that the view never freezes.

Invariant: a client gets no entity outside the cells around its avatar, and no private field but its avatar's.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Final

from connserver.protocol.packing import array_header, map_header, reusable_packer
from connserver.world.places import split_place
from partition.group.turn import TurnBuilder
from partition.group.worlds.entries import Player
from partition.group.worlds.interest import queue_news
from partition.group.worlds.zone import Zone

if TYPE_CHECKING:
    from partition.group.worlds.crowds import Crowd

BURST_S: Final = 1.0
"""For how long unused budget accumulates. A player who arrives in a zone has the full burst."""

REPAYMENT_PART: Final = 0.25
"""The part of the budget that repays debt while rows wait."""

SNAPSHOT_OVERDRAFT_S: Final = 3.0
"""How much debt a full snapshot can cause. What it omits disappears from the screen until it is sent."""

MIN_ITEM_BYTES: Final = 22
"""No row or event is smaller, so a long queue is known to exceed the credit without being packed."""

_GONE_PATH: Final = "\x92\xa4near\xb0"
"""The start of the packed list `["near", ID]`, in Latin-1."""

_pack = reusable_packer()


class Publication:
    """The frames of one tick of one zone.

    In its methods, `fields` are packed items of the frame's map, and `values` are those of its `set`.
    """

    def __init__(self, zone: Zone, turn: TurnBuilder) -> None:
        self._zone = zone
        self._turn = turn
        self._now = now = turn.world_time
        self._head = _pack({"msg": "room.shared", "room": zone.name, "t": round(now, 3)})[1:]

    def send(self) -> None:
        """Send the frames, and start collecting the changes for the next ones."""
        zone = self._zone
        if zone.by_binding:
            queue_news(zone, self._now)
            self._send_frames()
        zone.published_at = self._now
        zone.end_publication()

    def _send_frames(self) -> None:
        zone, budget = self._zone, self._zone.world.declared.bytes_per_s
        allowance, max_credit = int(budget * max(self._now - zone.published_at, 0.0)), int(budget * BURST_S)
        by_gateway: defaultdict[int, dict[int, bytes]] = defaultdict(dict)
        fields: Sequence[bytes]
        values: Sequence[bytes]
        for (gateway, connection), player in zone.by_binding.items():
            credit, rows, events = player.credit + allowance, player.rows, player.events
            if player.debt:
                repaid = min(player.debt, max(int(allowance * REPAYMENT_PART), credit - max_credit))
                credit, player.debt = credit - repaid, player.debt - repaid
            if credit > max_credit:
                credit = max_credit
            if (
                player.gone
                or player.ack != player.sent_ack
                or player.own is not player.sent_own
                or player.entry.id in rows
            ):
                fields, values = self._take_urgent(player)
            else:
                fields = values = ()
            if not (rows or events or fields or values):
                player.credit = credit
                continue
            if (len(rows) + len(events)) * MIN_ITEM_BYTES <= credit and len(
                frame := self._pack_frame(fields, values, rows, events)
            ) <= credit:
                player.credit = credit - len(frame)
                rows.clear()
                events.clear()
            elif not (frame := self._pack_selection(player, credit, fields, values)):
                continue
            player.needs_snapshot = False
            by_gateway[gateway][connection] = frame
        for gateway, frames in by_gateway.items():
            self._turn.world_frames(gateway, frames)

    def _take_urgent(self, player: Player) -> tuple[list[bytes], list[bytes]]:
        """Return the fields and values that are sent whatever the budget."""
        entry, is_full = player.entry, player.needs_snapshot
        fields, values = self._snapshot_fields(player) if is_full else [], []
        if player.rows.pop(entry.id, None):
            values.append(b"\xa4self" + entry.row)
        if is_full or player.own != player.sent_own:
            values.append(b"\xa3own" + player.own)
        if (is_full or player.ack != player.sent_ack) and player.ack:
            fields.append(b"\xa3ack" + _pack(player.ack))
        player.sent_own, player.sent_ack = player.own, player.ack
        if player.lost:
            fields.append(b"\xa4lost" + _pack(player.lost))
            player.lost = None
        if gone := player.gone:
            paths = (_GONE_PATH + _GONE_PATH.join(gone)).encode("latin-1")
            fields.append(b"\xa4gone" + array_header(len(gone)) + paths)
            gone.clear()
        return fields, values

    def _pack_selection(
        self, player: Player, credit: int, fields: Sequence[bytes], values: Sequence[bytes]
    ) -> bytes:
        """Return a frame with what the credit allows, and charge for it. It may be `b""`."""
        loan = sum(map(len, (*fields, *values)))
        overdraft = 0
        if player.needs_snapshot:
            overdraft = max(
                int(self._zone.world.declared.bytes_per_s * SNAPSHOT_OVERDRAFT_S) - player.debt, 0
            )
        rows, events = self._crowd.select(player, credit + overdraft - len(self._head))
        frame = self._pack_frame(fields, values, rows, events) if rows or events or loan else b""
        loan = min(loan + overdraft, len(frame)) if rows or events else len(frame)
        player.credit, player.debt = credit + loan - len(frame), player.debt + loan
        return frame

    @cached_property
    def _crowd(self) -> Crowd:
        from partition.group.worlds.crowds import Crowd  # workers without worlds may lack numpy

        return Crowd(self._zone, self._now)

    def _snapshot_fields(self, player: Player) -> list[bytes]:
        fields = {"all": True, "epoch": player.entry.epoch, "avatar": player.entry.id}
        return [
            *(_pack(name) + _pack(value) for name, value in fields.items()),
            self._world_field,
        ]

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
        return _pack({"world": description})[1:]

    def _pack_frame(
        self,
        fields: Sequence[bytes],
        values: Sequence[bytes],
        rows: dict[str, bytes],
        events: dict[int, bytes],
    ) -> bytes:
        """Pack a `room.shared` message."""
        start, in_set, in_near, in_events = _headers(len(fields), len(values), len(rows), len(events))
        return b"".join(
            [
                start,
                self._head,
                *fields,
                in_set,
                *values,
                in_near,
                *rows.values(),
                in_events,
                *events.values(),
            ]
        )


@lru_cache(maxsize=4096)
def _headers(fields: int, values: int, rows: int, events: int) -> tuple[bytes, bytes, bytes, bytes]:
    """Return what opens a frame, its `set`, its `near` and its `events`, for these numbers of items."""
    values += bool(rows)
    return (
        map_header(3 + fields + bool(values) + bool(events)),
        b"\xa3set" + map_header(values) if values else b"",
        b"\xa4near" + map_header(rows) if rows else b"",
        b"\xa6events" + array_header(events) if events else b"",
    )
