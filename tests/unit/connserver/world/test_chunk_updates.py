"""Updating a chunk tile by tile gives the same snapshot as rebuilding it."""

from random import Random

import pytest

from connserver.world.maps.chunks import CHUNK_AREA, ChunkTiles

NAMES = ("ground", "walls")


def rule(layer, tile):
    return (tile * (layer + 1)) % 4


@pytest.mark.parametrize("seed", range(5))
def test_updates_equal_rebuilds(seed):
    random = Random(seed)
    *layers, flags = (bytes(random.choices(range(4), k=CHUNK_AREA)) for _ in range(3))
    tiles = base = ChunkTiles(tuple(layers), flags)
    old = {}
    for _ in range(20):
        new = {name: list(ids) for name, ids in old.items() if random.random() < 0.9}
        for _ in range(random.choice([1, 5, 150])):
            ids = new.setdefault(random.choice([*NAMES, "removed"]), [None] * CHUNK_AREA)
            ids[random.randrange(0, CHUNK_AREA, 11)] = random.choice([None, 0, 1, 2, 3, 70_001])
        former, tiles, old = tiles, tiles.updated(base, old, new, NAMES, rule), new
        rebuilt = base.with_changes(new, NAMES, rule)
        assert (tiles.layers, tiles.flags) == (rebuilt.layers, rebuilt.flags)
        before, after = (list(zip(each.flags, *each.layers, strict=True)) for each in (former, tiles))
        assert tiles.differences(former) == [at for at in range(CHUNK_AREA) if before[at] != after[at]]
