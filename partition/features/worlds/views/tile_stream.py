"""Chooses the tiles for the frames of an editable world; `connserver.protocol.world_tiles` has their form.

A client gets each chunk of its window whole, and all changes in the window as they happen. The changes depend
only on the window, so players share them, and they never wait for whole chunks. A zone does not know what a
client has from before its last full snapshot, so it sends those chunks again while the client shows the old.

Tiles count against the world's `bytes_per_s` in two separate ways:

* Two rate limits decide what is sent: CHANGES_PART of the budget for changes, and CHUNKS_PART for whole
  chunks. Each is a `paid_at` time in `ClientTiles`, and is used up while that time is in the future.
* `frames` then charges the whole frame to `Player.credit` and `Player.debt`, which limit the rows of
  entities. Tiles that share a frame with rows or events become debt.

Invariant: each chunk in a player's window is `missing`, or the client has it as of the zone's last tick.
"""

from __future__ import annotations

from functools import cached_property
from math import dist, inf
from typing import Final, TypeAlias

from msgspec import Struct

from connserver.protocol.packing import array_header, reusable_packer
from connserver.world.maps.chunks import (
    CHUNK_TILES,
    FLOOR_BITS,
    MAX_EDITABLE_FLOORS,
    SOLID,
    ChunkKey,
    ChunkTiles,
)
lazy from partition.features.worlds.entries import Player
lazy from partition.features.worlds.terrain.terrain import Terrain

REACH_SIGHTS: Final = 1.5
REACH_TILES: Final = 8
"""A window reaches this multiple of `sight` and these tiles further, which covers all entities in view."""

HYSTERESIS_TILES: Final = 4
"""How far an avatar moves before its window follows, so that pacing does not resend chunks."""

CHUNKS_PART: Final = 0.2
"""The part of the byte budget that whole chunks get even in a crowd. They also get what is unused."""

CHANGES_PART: Final = 0.5
"""The part for changes. Beyond it, changed chunks take turns to be sent whole."""

BURST_S: Final = 4.0
"""For how long these two parts accumulate."""

MAX_REPAYMENT_PART: Final = 2 / 3
"""The most of a player's credit that repays debt in a frame with tiles. The rest keeps entities moving."""

MAX_SINGLE_TILES: Final = 128
"""A chunk with more changes in one tick is sent whole, which is smaller."""

Window: TypeAlias = tuple[int, int, int, int]
"""The keys of the top left and bottom right chunks, both included. (0, 0, -1, -1) is empty."""

_SOLID_DIGITS: Final = [
    bytes(ord("1" if flags >> floor * FLOOR_BITS & SOLID else "0") for flags in range(256))
    for floor in range(MAX_EDITABLE_FLOORS)
]
"""For each floor, a `bytes.translate` table from the flags of a tile to "1" if it is solid, or "0"."""

_pack = reusable_packer()


class ClientTiles(Struct):
    """What a zone has sent to one client since its last full snapshot."""

    x: float = inf
    y: float = inf
    """The center of the window."""
    window: Window = (0, 0, -1, -1)
    keys: list[ChunkKey] = []
    """The chunks in the window."""
    missing: list[ChunkKey] = []
    """The chunks to be sent whole, in this order."""
    chunks_paid_at: float = -inf
    """When CHUNKS_PART of the budget will have covered the whole chunks that were sent."""
    changes_paid_at: float = -inf
    """When CHANGES_PART of the budget will have covered the changes that were sent."""


class _Snapshot:
    """Packs the patches of one version of a chunk."""

    def __init__(self, key: ChunkKey, tiles: ChunkTiles, floors: int) -> None:
        self.tiles = tiles
        self._floors = floors
        self._left, self._top = key[0] * CHUNK_TILES, key[1] * CHUNK_TILES

    @cached_property
    def whole(self) -> bytes:
        from connserver.world.maps.layers import run_lengths  # which needs the `world` extra

        digits = b"".join(map(self.tiles.flags.translate, _SOLID_DIGITS[: self._floors]))
        # One integer for each row of each floor, whose lowest bit is the leftmost tile.
        solid = [int(digits[at : at + CHUNK_TILES][::-1], 2) for at in range(0, len(digits), CHUNK_TILES)]
        return _pack([self._left, self._top, CHUNK_TILES, solid, list(map(run_lengths, self.tiles.layers))])

    def patches_since(self, former: ChunkTiles) -> list[bytes]:
        indexes = self.tiles.differences(former)
        return [self.whole] if len(indexes) > MAX_SINGLE_TILES else list(map(self._single, indexes))

    def _single(self, index: int) -> bytes:
        row, column = divmod(index, CHUNK_TILES)
        layers = [[ids[index], 1] for ids in self.tiles.layers]
        solid = [self.tiles.flags[index] >> floor * FLOOR_BITS & SOLID for floor in range(self._floors)]
        return _pack([self._left + column, self._top + row, 1, solid, layers])


class TileStream:
    """The tiles of one tick of one zone. `former` is the stream of its previous tick."""

    def __init__(self, terrain: Terrain, now: float, former: TileStream | None) -> None:
        self._terrain = terrain
        self._now = now
        self._bytes_per_s = terrain.world.declared.bytes_per_s
        self._snapshots: dict[ChunkKey, _Snapshot | None] = {}
        """The chunks in the players' windows. None is one that has yet to be generated or fetched."""
        self._former: dict[ChunkKey, _Snapshot | None] = former._snapshots if former else {}
        self._patches: dict[ChunkKey, list[bytes]] = {}
        """The packed changes of each chunk since the previous tick."""
        self._changes: dict[Window, tuple[int, bytes]] = {}
        """The number of patches, and their concatenation."""

    def take_fields(self, player: Player) -> tuple[bytes, ...]:
        """Return the packed `window` and `tiles` of a player's frame, and record them as sent.

        Call it once per player at every tick, and send the result, or the client misses changes. It updates
        `player.tiles`, and may spend `player.credit` to repay `player.debt`.
        """
        client = player.tiles
        now = self._now
        if client is None or player.needs_snapshot:
            if player.controller is None or not player.controller.wants_tiles:
                player.tiles = None
                return ()
            client = player.tiles = ClientTiles()
        fields: tuple[bytes, ...] = ()
        x, y = player.entry.route.position(now)
        if abs(x - client.x) > HYSTERESIS_TILES or abs(y - client.y) > HYSTERESIS_TILES:
            fields = self._move_window(client, x, y)

        patch_count, patches = self._changes.get(client.window) or self._find_changes(client)
        if patch_count and client.changes_paid_at > now:
            # The budget for changes is used up, so the changed chunks are sent whole later.
            client.missing += [
                key for key in client.keys if self._patches.get(key) and key not in client.missing
            ]
            patch_count = 0
            patches = b""
        elif patch_count:
            client.changes_paid_at = self._paid_at_after(client.changes_paid_at, patches, CHANGES_PART)
        if client.missing:
            unused_bytes = player.credit - player.debt - len(patches)
            chunks = self._take_missing(client, unused_bytes)
            patch_count = patch_count + len(chunks)
            patches = patches + b"".join(chunks)
        if not patch_count:
            return fields
        if player.debt:
            # Tiles can add debt faster than `frames` repays it. Repaying more here displaces some rows.
            repaid = min(player.debt, len(patches), int(max(player.credit, 0) * MAX_REPAYMENT_PART))
            player.credit = player.credit - repaid
            player.debt = player.debt - repaid
        return *fields, b"\xa5tiles" + array_header(patch_count) + patches

    def _move_window(self, client: ClientTiles, x: float, y: float) -> tuple[bytes, ...]:
        reach = REACH_SIGHTS * self._terrain.world.declared.sight + REACH_TILES
        keys = list(self._terrain.keys_near(x, y, reach))
        client.x, client.y = x, y
        if keys == client.keys:
            return ()
        side = CHUNK_TILES / self._terrain.resolution
        center = x / side - 0.5, y / side - 0.5
        sent = set(client.keys).difference(client.missing)
        client.missing = sorted((key for key in keys if key not in sent), key=lambda key: dist(key, center))
        client.keys = keys
        client.window = (*keys[0], *keys[-1]) if keys else ClientTiles().window
        return (b"\xa6window" + _pack(client.window),)

    def _find_changes(self, client: ClientTiles) -> tuple[int, bytes]:
        patches: list[bytes] = []
        for key in (*client.missing, *client.keys):  # so that the nearest are generated first
            if key not in self._snapshots:
                self._compare(key)
        if self._patches:
            patches = [patch for key in client.keys for patch in self._patches.get(key, ())]
        changes = self._changes[client.window] = len(patches), b"".join(patches)
        return changes

    def _compare(self, key: ChunkKey) -> None:
        """Take this tick's snapshot of a chunk, and note its patches if it has changed."""
        former = self._snapshots[key] = self._former.get(key)
        tiles = self._terrain.chunk_at(key)
        if tiles is not None and (former is None or tiles is not former.tiles):
            floors = self._terrain.contents.floors
            snapshot = self._snapshots[key] = _Snapshot(key, tiles, floors.count if floors else 1)
            if former is not None:
                self._patches[key] = snapshot.patches_since(former.tiles)

    def _take_missing(self, client: ClientTiles, unused_bytes: int) -> list[bytes]:
        """Return the whole chunks that the budget allows. The last may exceed it, or none might ever fit."""
        chunks = []
        for key in list(client.missing):
            if unused_bytes <= 0 and client.chunks_paid_at > self._now:
                break
            if (snapshot := self._snapshots[key]) is not None:
                client.missing.remove(key)
                client.chunks_paid_at = self._paid_at_after(
                    client.chunks_paid_at, snapshot.whole, CHUNKS_PART
                )
                unused_bytes -= len(snapshot.whole)
                chunks.append(snapshot.whole)
        return chunks

    def _paid_at_after(self, paid_at: float, data: bytes, part: float) -> float:
        """Return the new `paid_at` after sending `data`, at this `part` of the budget.

        A `paid_at` in the future counts as now: the data was then sent on the player's unused credit.
        """
        now = self._now  # `min` and `max` are several times slower
        if paid_at > now:
            since = now
        elif paid_at > now - BURST_S:
            since = paid_at
        else:
            since = now - BURST_S
        return since + len(data) / (part * self._bytes_per_s)
