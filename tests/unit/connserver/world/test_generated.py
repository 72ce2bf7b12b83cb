"""Generated maps outside a world."""

from itertools import pairwise

import pytest

from connserver.world import NewChunk, TileMap
from connserver.world.maps import MapError


def new_chunk(instance="", key=(0, 0), seed=7):
    return NewChunk(seed, (70, 40), ["ground"], instance, key)


def test_seeds_and_noise_never_change():
    chunk = new_chunk("café", (1, 1))
    assert (chunk.seed, chunk.random.random(), chunk.noise(40, 35, 12)) == (
        2382208185793796946,
        0.6487453198027316,
        0.5851047622057988,
    )


def test_each_instance_has_its_own_seed_unless_it_names_one():
    chunks = [new_chunk(), new_chunk(seed=8), new_chunk("ann"), new_chunk("ben"), new_chunk("ann#moon")]
    assert len({chunk.seed for chunk in chunks}) == len({chunk.noise(3, 3, 9) for chunk in chunks}) == 5
    assert new_chunk("ben#moon").seed == new_chunk("ann#moon").seed
    assert new_chunk("ben#ann").seed == new_chunk("ann").seed
    assert new_chunk().random.random() != new_chunk(key=(0, 1)).random.random()


def test_noise_is_smooth_and_equal_in_every_chunk():
    first, second = (
        [chunk.noise(x, 5, 16) for x in range(-40, 100)] for chunk in (new_chunk(), new_chunk(key=(1, 0)))
    )
    assert first == second
    assert 0 <= min(first) < 0.4 < 0.6 < max(first) <= 1
    assert max(abs(a - b) for a, b in pairwise(first)) < 0.12
    assert new_chunk().noise(1, 1, 16, "rain") != new_chunk().noise(1, 1, 16)


def test_only_a_preview_answers_queries():
    def make(chunk):
        for x, y in chunk:
            chunk.set_tile("walls", x, y, {33: 700, 35: 2}.get(x, 0))
        if (36, 34) in chunk:
            chunk.spawn("wolf", 36, 34, den=chunk.instance, loot=(1, 2))

    tiles = TileMap.generated(
        make, 40, 35, layers=["ground", "walls"], solid={700}, transparent={2}, start=(1, 2)
    )
    queries = [
        lambda tiles: tiles.tile("walls", 33, 34) == 700,
        lambda tiles: not tiles.is_free(35, 1),
        lambda tiles: tiles.line_of_sight(34, 1, 39, 1) and not tiles.line_of_sight(1, 1, 39, 1),
        lambda tiles: tiles.find_path(1, 1, 39, 1) is None,
        lambda tiles: tiles.slide(30, 1, 1, 0, 9)[-2] == 32.75,
        lambda tiles: tiles.chunk(1, 0)["solid"][0] & 2,
    ]
    preview = tiles.preview("cave")
    for query in queries:
        assert query(preview)
        with pytest.raises(TypeError, match="preview"):
            query(tiles)
    assert [(each.type, each.center, each.properties) for each in preview.objects] == [
        ("start", (1.5, 2.5), {}),
        ("wolf", (36.5, 34.5), {"den": "cave", "loot": [1, 2]}),
    ]


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda chunk: chunk.set_tile("roof", 0, 0, 1), "its layers are ground"),
        (lambda chunk: chunk.set_tile("ground", 8, 0, 1), "outside this chunk"),
        (lambda chunk: chunk.set_tile("ground", 0, 0, "#"), "integer ID"),
        (lambda chunk: chunk.noise(0, 0, 0), "a width in tiles"),
        (lambda chunk: chunk.spawn(int, 0, 0), "name the kind"),
        (lambda chunk: chunk.spawn("wolf", -1, 0), "outside this chunk"),
        (lambda chunk: chunk.spawn("wolf", 0, 0, loot=1j), "loot: .* complex"),
        (lambda chunk: [chunk.spawn("sign", x, y, text="a" * 2000) for x, y in chunk], "64 KiB"),
        (lambda chunk: [[1]], "must return nothing"),
    ],
)
def test_mistakes_in_the_function_are_explained(make, message):
    with pytest.raises((TypeError, ValueError), match=message):
        TileMap.generated(make, 8, 8).preview()


def test_all_invalid_arguments_are_listed():
    with pytest.raises(MapError, match=r"function.*`layers`.*`solid`.*`transparent`.*`seed`.*`start`"):
        TileMap.generated(None, 8, 8, layers="ground", solid="#", transparent=3, seed=None, start=(8, 0))
