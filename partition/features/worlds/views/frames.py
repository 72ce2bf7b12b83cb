"""Sends each player one frame per tick with the changes in its view, within the world's byte budget.

A *row* is an entity as clients receive it. A player's *view* is the set of entities around its avatar, and
its *backlog* is those of them whose current row it has not been sent.

A row is packed once per change, and a frame concatenates rows. The budget is a token bucket, the player's
*credit*. A frame that would exceed it has only a selection of the rows and events. What cannot wait, such as
the avatar's own fields, then becomes *debt*, which is repaid gradually so that the view never freezes.

Sets of entities and events are integer *masks*, with one bit for each *slot*; see `interest`. Frames are put
together from pieces of MessagePack, in which a byte from 0xA0 begins a short string, and one from 0x80 a map.

Invariant: a client gets no entity outside the cells around its avatar, and no private field but its avatar's.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import cache, cached_property
from typing import Final

from msgspec import Struct

from connserver.protocol.packing import array_header, map_header, reusable_packer
from connserver.world.places import split_place
from partition.features.worlds.entries import Player
from partition.features.worlds.terrain.terrains import Terrains
from partition.features.worlds.views.crowds import Crowd
from partition.features.worlds.views.interest import VisibleEntities, VisibleEvents
from partition.features.worlds.views.tile_stream import TileStream
from partition.features.worlds.zone import Zone
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding

BURST_S: Final = 1.0
"""For how long unused budget accumulates. A player who arrives in a zone has the full burst."""

REPAYMENT_PART: Final = 0.25
"""The part of the budget that repays debt while rows wait."""

EVENTS_PART: Final = 0.15
"""The part of the credit for events in a crowd."""

EVENTS_OVERDRAFT_S: Final = 0.2
"""How much debt events can cause, in seconds of the budget, since they cannot wait."""

SNAPSHOT_OVERDRAFT_S: Final = 3.0
"""How much debt a full snapshot can cause. What it omits disappears from the screen until it is sent."""

_HEADERS: Final = [map_header(size) for size in range(3, 16)]
"""What opens a frame, by the number of its fields besides `msg`, `room` and `t`. Clients decode up to 15."""

_SET: Final = b"", b"\xa3set\x81", b"\xa3set\x82", b"\xa3set\x83"
"""What opens a frame's `set`, by the number of its items."""

_CACHED_BITS: Final = 2048
_BITS: Final = [1 << slot for slot in range(_CACHED_BITS)]
"""The masks of single slots. Computing one would allocate an integer for every row of every frame."""

_STATE: Final = b"\xa5state"
_TRACKED: Final = b"\xa7tracked"

_pack = reusable_packer()


class _Oversized(Struct, gc=False):
    """A frame that needs a selection from its player's backlog and from the mask `events`."""

    binding: Binding
    player: Player
    fields: tuple[bytes, ...]
    values: tuple[bytes, ...]
    events: int


class Publication:
    """The frames of one tick of one zone.

    Without `terrains` they have no tiles, which is only for the first frames after a failover.

    In its methods, `fields` are packed items of the frame's map, and `values` are those of its `set`.
    """

    def __init__(self, zone: Zone, turn: TurnBuilder, terrains: Terrains | None = None) -> None:
        self._terrains = terrains
        self._zone = zone
        self._turn = turn
        self._now = now = turn.world_time
        self._head = _pack({"msg": "room.shared", "room": zone.name, "t": round(now, 3)})[1:]
        """The fields that every frame has, without the one-byte header of their map."""
        self._frames: defaultdict[int, dict[int, bytes]] = defaultdict(dict)
        """By gateway and connection."""

    def send(self) -> None:
        """Send the frames, and start collecting the changes for the next ones."""
        zone = self._zone
        former_stream = zone.tile_stream
        zone.tile_stream = None
        if zone.by_binding:
            if zone.world.declared.editable and self._terrains is not None:
                terrain = self._terrains.get(zone.world, zone.region.place)
                zone.tile_stream = TileStream(terrain, self._now, former_stream)
            entities = zone.visible = zone.visible or VisibleEntities()
            # The first update takes all entries, and later ones only those that have changed.
            entities.update(zone.unpublished if entities.changes else zone.entries)
            events = VisibleEvents(zone, entities)
            if oversized := self._add_frames(entities, events):
                crowd = Crowd([frame.player for frame in oversized], entities, events, self._now)
                for frame in oversized:
                    self._add_selection(frame, crowd, events)
            for gateway, frames in self._frames.items():
                self._turn.world_frames(gateway, frames)
        zone.published_at = self._now
        zone.sent_state = zone.state
        zone.end_publication()

    def send_last_events(self, player: Player) -> None:
        """Send a player the events of its avatar, which is being removed before the next tick."""
        events = self._zone.own_events.pop(player.entry.id, [])
        if events and player.controller is not None:
            gateway, connection = player.controller.binding
            frame = self._pack_frame((), (), b"", _events(len(events)) + b"".join(events))
            self._turn.world_frames(gateway, {connection: frame})

    def _add_frames(self, entities: VisibleEntities, events: VisibleEvents) -> list[_Oversized]:
        """Add the frames that fit their players' credit, and return the others.

        This is the hottest loop of a world, so it makes few calls for a player without news of its own.
        """
        zone = self._zone
        bytes_per_s = self._zone.world.declared.bytes_per_s
        refill = int(bytes_per_s * max(self._now - zone.published_at, 0.0))
        max_credit = int(bytes_per_s * BURST_S)
        # Cached by mask, since neighbors get the same rows and events.
        packed_rows = {0: b""}
        packed_events = {0: b""}
        changed = entities.changes[-1]
        oversized = []
        has_extras = zone.tile_stream is not None or zone.state != zone.sent_state
        for (gateway, connection), player in zone.by_binding.items():
            # Refill the credit. Debt takes a part of the refill, and all that would overflow.
            credit = player.credit + refill
            if player.debt:
                repaid = min(player.debt, max(int(refill * REPAYMENT_PART), credit - max_credit))
                credit = credit - repaid
                player.debt = player.debt - repaid
            player.credit = credit = credit if credit < max_credit else max_credit

            # Find the entities in view, those of them that have changed, and the events nearby.
            if player.needs_snapshot:
                player.slot = entities.slots[player.entry.id]
                player.view = 0
                player.backlog = 0
            cell_column, cell_row = entities.columns[player.slot], entities.rows[player.slot]
            view = entities.from_column[cell_column] & entities.from_row[cell_row]
            row_mask = view & changed
            event_mask = events.from_column[cell_column] & events.from_row[cell_row]
            if player.entry.id in events.emitted:
                event_mask = events.with_own(player, event_mask, self._now)

            fields: tuple[bytes, ...] = ()
            values: tuple[bytes, ...] = ()
            if view != player.view:
                still_in_view = view & player.view
                if still_in_view != player.view:
                    fields = (_join(_gone, player.view ^ still_in_view, entities.paths),)
                row_mask |= view ^ still_in_view  # those that have come into view
                player.view = view
            if (row_mask >> player.slot) & 1:  # the player's own avatar is sent apart from the others
                row_mask ^= 1 << player.slot
                values = (b"\xa4self" + player.entry.row,)
            if player.own != player.sent_own or player.needs_snapshot:
                values += (b"\xa3own" + player.own,)
                player.sent_own = player.own
            if player.ack != player.sent_ack or player.needs_snapshot:
                fields += self._own_fields(player)
            if has_extras or player.tracked is not player.sent_tracked:
                fields += self._extra_fields(player)
                credit = player.credit  # the tile stream may have spent some to repay debt

            # Send everything if it fits. Otherwise the rows join the backlog, from which `Crowd` selects.
            if not player.backlog:
                if not (row_mask or event_mask or fields or values):
                    continue
                if (near_value := packed_rows.get(row_mask)) is None:
                    near_value = packed_rows[row_mask] = _join(_near, row_mask, entities.items)
                if (events_field := packed_events.get(event_mask)) is None:
                    events_field = packed_events[event_mask] = _join(_events, event_mask, events.items)
                # Check the cached parts first, before the work that is specific to this player.
                if len(near_value) + len(events_field) < credit:
                    if event_mask & events.with_radius:
                        events_field = _join(
                            _events, events.reaching(player, event_mask, self._now), events.items
                        )
                        if not (row_mask or events_field or fields or values):
                            continue
                    frame = self._pack_frame(fields, values, near_value, events_field)
                    if len(frame) <= credit:
                        self._frames[gateway][connection] = frame
                        player.credit = credit - len(frame)
                        player.needs_snapshot = False
                        continue
            player.backlog = (player.backlog & view) | row_mask
            oversized.append(_Oversized((gateway, connection), player, fields, values, event_mask))
        return oversized

    def _add_selection(self, oversized: _Oversized, crowd: Crowd, events: VisibleEvents) -> None:
        """Add a frame with as many of a player's events and rows as its credit allows."""
        player = oversized.player
        fields = oversized.fields
        values = oversized.values
        bytes_per_s = self._zone.world.declared.bytes_per_s
        credit = player.credit - len(self._head)
        event_mask = oversized.events
        event_bytes = 0
        overdraft = 0  # the bytes that the selection may take as debt
        if event_mask:
            event_share = max(int(credit * EVENTS_PART), 0)
            event_limit = event_share + max(int(bytes_per_s * EVENTS_OVERDRAFT_S) - player.debt, 0)
            event_mask, event_bytes = crowd.select_events(player, event_mask, event_limit)
            overdraft = max(min(event_bytes, event_limit) - event_share, 0)
        if player.needs_snapshot:
            overdraft = max(int(bytes_per_s * SNAPSHOT_OVERDRAFT_S) - player.debt, 0)
            player.needs_snapshot = False
        rows = crowd.select_rows(player, credit + overdraft - event_bytes)
        if event_mask & events.with_radius:
            event_mask = events.reaching(player, event_mask, self._now)
        if not (rows or event_mask or fields or values):
            return
        gateway, connection = oversized.binding
        near_value = _near(len(rows)) + b"".join(rows)
        frame = self._pack_frame(fields, values, near_value, _join(_events, event_mask, events.items))
        self._frames[gateway][connection] = frame
        # Only the selection is charged at once, or large private fields would hold up the rows.
        charge = 0
        if rows or event_mask:
            deferred_bytes = sum(map(len, fields + values)) + overdraft
            charge = max(len(frame) - deferred_bytes, 0)
        player.credit -= charge
        player.debt += len(frame) - charge

    def _own_fields(self, player: Player) -> tuple[bytes, ...]:
        """Return the fields that acknowledge a player's inputs, and those of its full snapshot."""
        fields = self._snapshot_fields(player) if player.needs_snapshot else ()
        if player.ack:
            fields += (b"\xa3ack" + _pack(player.ack),)
        if player.lost:
            fields += (b"\xa4lost" + _pack(player.lost),)
        player.sent_ack = player.ack
        player.lost = None
        return fields

    def _extra_fields(self, player: Player) -> tuple[bytes, ...]:
        """Return the fields for tiles, and for changes of the world's state and of the tracked entities."""
        zone = self._zone
        fields = zone.tile_stream.take_fields(player) if zone.tile_stream is not None else ()
        if not player.needs_snapshot:
            if zone.state != zone.sent_state:
                fields += (_STATE + (zone.state or map_header(0)),)
            if player.tracked != player.sent_tracked:
                fields += (_TRACKED + (player.tracked or map_header(0)),)
        player.sent_tracked = player.tracked
        return fields

    def _snapshot_fields(self, player: Player) -> tuple[bytes, ...]:
        """Return the fields that make a frame a full snapshot."""
        epoch = _pack(player.entry.epoch)
        avatar = player.entry.packed_id
        extras = [
            key + value for key, value in ((_STATE, self._zone.state), (_TRACKED, player.tracked)) if value
        ]
        return b"\xa3all\xc3", b"\xa5epoch" + epoch, b"\xa6avatar" + avatar, self._world_field, *extras

    @cached_property
    def _world_field(self) -> bytes:
        """The packed description of the world, which all players need at once after a failover."""
        world = self._zone.world
        map_name, instance = split_place(self._zone.region.place)
        editable = {"editable": True} if world.declared.editable else {}
        description = {
            "hz": world.declared.hz,
            "sight": world.declared.sight,
            "kinds": [{"name": kind.declared.name, "fields": kind.public} for kind in world.kinds],
            "own": world.avatar.private,
            "map": {
                "name": world.declared.renamed_maps.current(map_name),
                "instance": instance,
                **world.declared.maps[map_name].describe(),
                **editable,
            },
        }
        if world.takes_headings:
            description["any_angle"] = True
        return _pack({"world": description})[1:]  # without the map's header

    def _pack_frame(
        self, fields: tuple[bytes, ...], values: tuple[bytes, ...], near: bytes, events: bytes
    ) -> bytes:
        """Pack a `room.shared` message. `near` is a value and `events` a field, unless they are empty."""
        set_size = len(values) + 1 if near else len(values)
        field_count = len(fields)
        if set_size:
            field_count += 1
        if events:
            field_count += 1
        header = _HEADERS[field_count]
        if fields or values:
            return b"".join([header, self._head, *fields, _SET[set_size], *values, near, events])
        return b"".join((header, self._head, _SET[set_size], near, events))


def _join(opening: Callable[[int], bytes], mask: int, items: list[bytes]) -> bytes:
    """Concatenate the items of a mask, from the highest slot down, after the opening for their number."""
    parts = [opening(mask.bit_count())]
    while mask:
        slot = mask.bit_length() - 1
        parts.append(items[slot])
        mask ^= _BITS[slot] if slot < _CACHED_BITS else 1 << slot
    return b"".join(parts)


def _opening(name: str, header: Callable[[int], bytes]) -> Callable[[int], bytes]:
    """Return a function that packs the start of a map's item, or nothing if its list or map is empty."""
    return cache(lambda size: _pack(name) + header(size) if size else b"")


_near = _opening("near", map_header)
_gone = _opening("gone", array_header)
_events = _opening("events", array_header)
