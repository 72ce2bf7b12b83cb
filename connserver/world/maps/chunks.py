"""The tiles of one chunk, in memory and as they are stored. A tile's index is `row * 32 + column`."""

from __future__ import annotations

import zlib
from array import array
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, compress, count
from operator import ne
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from msgspec import DecodeError, Struct, msgpack

from connserver.protocol.records import pack_record

if TYPE_CHECKING:
    from connserver.world.maps.tile_ids import TileIds

CHUNK_TILES: Final = 32
"""The width and height of the squares in which a map is generated, stored and sent."""
CHUNK_AREA: Final = CHUNK_TILES**2
MAX_TILE_ID: Final = 2**32 - 1
FEW_TILES: Final = 32
"""Up to this many changed tiles are cheaper to apply one by one than with their whole chunk."""

SOLID: Final = 1
OPAQUE: Final = 2
FLOOR_BITS: Final = 2
"""On a map with floors, the flags of each floor are shifted by this much more than those of the one below."""
MAX_EDITABLE_FLOORS: Final = 8 // FLOOR_BITS
ANY_SOLID: Final = sum(SOLID << floor * FLOOR_BITS for floor in range(MAX_EDITABLE_FLOORS))

ChunkKey: TypeAlias = tuple[int, int]
"""The column and row of a chunk."""

TileFlags: TypeAlias = Callable[[int, int], int]
"""Says whether a tile is SOLID or OPAQUE, given the index of its layer and its ID."""

Spawn: TypeAlias = tuple[str, float, float, dict[str, Any]]
"""The kind, position and fields of a generated spawn point."""

Changes: TypeAlias = dict[str, list[int | None]]
"""The IDs that handlers have set, by the name of the layer. An unchanged tile has None."""
_UNCHANGED: Final[list[int | None]] = [None] * CHUNK_AREA

Blocker: TypeAlias = tuple[str, list[int]]
"""How an entity that covers tiles is listed (see `EntityDeclaration.listed_as`), and their indexes.
Each floor below a tile's adds CHUNK_AREA."""


class Ground(Struct, array_like=True):
    """What a map's generator has made for one chunk."""

    layers: dict[str, list[int]]
    spawns: list[Spawn] = []
    outside: bytes = b""
    """1 for each tile that was beyond the map's edge. It is empty if there were none."""


class ChunkTiles(Struct, frozen=True, eq=False):
    """A snapshot of a chunk: the IDs of each layer, and the flags of each tile."""

    layers: tuple[Sequence[int], ...]
    flags: bytes
    spawns: Sequence[Spawn] = ()
    outside: bytes = b""
    """See `Ground.outside`."""
    is_extended: bool = False
    """Whether this is a result of `extended`."""

    @classmethod
    def of_ground(cls, ground: Ground, names: Sequence[str], rule: TileFlags) -> ChunkTiles:
        """Return a generated chunk. A layer that was added to the map after it was stored is empty."""
        layers = tuple(compact(ground.layers.get(name) or bytes(CHUNK_AREA)) for name in names)
        return cls(layers, _flags_by_rule(layers, rule).to_bytes(CHUNK_AREA), ground.spawns, ground.outside)

    def pack_as_ground(self, names: Sequence[str], ids: TileIds) -> bytes:
        """Return the stored form of a generated chunk."""
        layers = dict(zip(names, map(list, self.layers), strict=True))
        return pack_ground(Ground(ids.to_stored(layers), list(self.spawns), self.outside))

    def extended(self, new: ChunkTiles) -> ChunkTiles:
        """Fill the tiles that were `outside` from the same chunk of a map that has grown."""

        def merge(*old_and_new: Sequence[int]) -> Sequence[int]:
            return compact([old_and_new[is_new][index] for index, is_new in enumerate(self.outside)])

        # A spawn is (kind, x, y, fields). The bit operations give the index of its tile in the chunk.
        added = [at for at in new.spawns if self.outside[(int(at[2]) & 31) << 5 | int(at[1]) & 31]]
        layers = tuple(map(merge, self.layers, new.layers))
        flags = bytes(merge(self.flags, new.flags))
        outside = bytes(map(min, self.outside, new.outside))
        return ChunkTiles(layers, flags, [*self.spawns, *added], outside, is_extended=True)

    def with_changes(self, changes: Changes, names: Sequence[str], rule: TileFlags) -> ChunkTiles:
        """Return this unchanged chunk with changes. Those of layers that the map lacks are ignored."""
        if not changes:
            return self
        layers = tuple(
            compact([old if new is None else new for old, new in zip(ids, changes[name], strict=True)])
            if name in changes
            else ids
            for name, ids in zip(names, self.layers, strict=True)
        )
        return ChunkTiles(layers, changed_flags(self.flags, self.layers, layers, rule), self.spawns)

    def updated(
        self, base: ChunkTiles, old: Changes, new: Changes, names: Sequence[str], rule: TileFlags
    ) -> ChunkTiles:
        """Like `base.with_changes(new)`, but faster, for the result of `base.with_changes(old)`."""
        layers = list(self.layers)
        flags = bytearray(self.flags)
        indexes: set[int] = set()
        for number, name in enumerate(names):
            ids = new.get(name, _UNCHANGED)
            if changed := differing_tiles(old.get(name, _UNCHANGED), ids):
                if len(changed) > FEW_TILES:
                    return base.with_changes(new, names, rule)
                layer = list(layers[number])
                for index in changed:
                    layer[index] = base.layers[number][index] if (tile := ids[index]) is None else tile
                layers[number] = compact(layer)
                indexes.update(changed)
        for index in indexes:
            flags[index] = base.flags_with(index, [layer[index] for layer in layers], rule)
        return ChunkTiles(tuple(layers), bytes(flags), base.spawns)

    def flags_with(self, index: int, ids: Sequence[int], rule: TileFlags) -> int:
        """Return the flags that a tile of this unchanged chunk has with these IDs in its layers."""
        old = new = 0
        for number, layer in enumerate(self.layers):
            old |= rule(number, layer[index])
            new |= rule(number, ids[number])
        if old == self.flags[index]:
            return new
        # The IDs do not explain this tile's flags, so apply `changed_flags` to a chunk of one tile.
        before = [[layer[index]] for layer in self.layers]
        return changed_flags(self.flags[index : index + 1], before, [[tile] for tile in ids], rule)[0]

    def differences(self, other: ChunkTiles) -> list[int]:
        """Return the indexes of the tiles whose IDs or flags differ in another snapshot."""
        by_layer = map(differing_tiles, (self.flags, *self.layers), (other.flags, *other.layers))
        return sorted(set(chain.from_iterable(by_layer)))


def differing_tiles(ours: Sequence[int | None], theirs: Sequence[int | None], first: int = 0) -> list[int]:
    """Return the indexes, counted from `first`, at which two layers differ. It is fastest if few do."""
    if ours == theirs:
        return []
    if len(ours) <= CHUNK_TILES:
        return list(compress(count(first), map(ne, ours, theirs)))
    half = len(ours) // 2
    earlier = differing_tiles(ours[:half], theirs[:half], first)
    return earlier + differing_tiles(ours[half:], theirs[half:], first + half)


def tiles_outside(key: ChunkKey, width: int, height: int) -> bytes:
    """Return `Ground.outside` for a chunk of a map with this size."""
    columns, rows = width - key[0] * CHUNK_TILES, height - key[1] * CHUNK_TILES
    if min(columns, rows) >= CHUNK_TILES:
        return b""
    return bytes(x >= columns or y >= rows for y in range(CHUNK_TILES) for x in range(CHUNK_TILES))


def changed_flags(
    flags: bytes, before: Sequence[Sequence[int]], after: Sequence[Sequence[int]], rule: TileFlags
) -> bytes:
    """Return the flags of tiles whose IDs have changed.

    Flags that the IDs do not explain come from hidden layers and solid objects. They belong to what the file
    shows there, so they end when one of its tiles is replaced, but not when an empty layer gets one.
    """
    # As large integers, the flags of all tiles are combined in one operation.
    size = len(flags)
    original = int.from_bytes(flags)
    old, new = _flags_by_rule(before, rule), _flags_by_rule(after, rule)
    kept = bytearray((original & ~old).to_bytes(size))
    # A picture that is larger than the grid may be solid by the rule, and yet leave its own tile free.
    spared = bytearray((old & ~original).to_bytes(size))
    if original != old:
        for layer, (old_ids, new_ids) in enumerate(zip(before, after, strict=True)):
            if old_ids == new_ids:
                continue
            changed_indexes = compress(count(), map(ne, old_ids, new_ids))
            for index in changed_indexes:
                spared[index] &= ~rule(layer, new_ids[index])
                if old_ids[index]:
                    kept[index] = 0
    return (int.from_bytes(kept) | (new & ~int.from_bytes(spared))).to_bytes(size)


def _flags_by_rule(layers: Iterable[Sequence[int]], rule: TileFlags) -> int:
    """Return one byte of flags per tile, as an integer, whose operators combine all tiles at once."""
    flags = 0
    for layer, ids in enumerate(layers):
        table = {tile: rule(layer, tile) for tile in set(ids)}
        if isinstance(ids, bytes):
            flags |= int.from_bytes(ids.translate(bytes.maketrans(bytes(table), bytes(table.values()))))
        elif any(table.values()):
            flags |= int.from_bytes(bytes(map(table.__getitem__, ids)))
    return flags


def compact(ids: Sequence[int]) -> Sequence[int]:
    """Return tile IDs in a form that takes little memory."""
    try:
        return bytes(ids)
    except ValueError:
        return array("I", ids)


def pack_ground(ground: Ground) -> bytes:
    """Return the stored form of a generated chunk."""
    return zlib.compress(pack_record(ground))


def read_ground(data: bytes) -> Ground:
    """Reverse `pack_ground`."""
    return msgpack.decode(zlib.decompress(data), type=Ground)


def pack_changes(changes: Changes) -> bytes:
    """Return the stored form of changes, which is empty if there are none."""
    layers = {name: ids for name, ids in sorted(changes.items()) if ids.count(None) < CHUNK_AREA}
    return zlib.compress(pack_record(layers), level=3) if layers else b""


def read_changes(data: bytes) -> Changes:
    """Reverse `pack_changes`."""
    changes: Changes = msgpack.decode(zlib.decompress(data)) if data else {}
    return changes


def pack_blockers(blockers: dict[int, Blocker]) -> bytes:
    """Return the stored form of blocking entities by ID, which is empty if there are none."""
    return zlib.compress(pack_record(blockers), level=1) if blockers else b""


def read_blockers(data: bytes) -> dict[int, Blocker]:
    """Reverse `pack_blockers`. A damaged value has none, until their zones report them again."""
    try:
        return msgpack.decode(zlib.decompress(data), type=dict[int, Blocker]) if data else {}
    except zlib.error, DecodeError:
        return {}
