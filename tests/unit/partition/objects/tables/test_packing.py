"""Idle tables are packed, and only the memory use shows it."""

from __future__ import annotations

import random

import msgpack
import pytest

from connserver import Context, Object, Plugin
from connserver.cluster.messages import Image
from connserver.limits import PACKED_ROW_BYTES, PACKED_TABLE_ROWS
from connserver.protocol.ids import object_id
from partition.loading.assembly import assemble
from partition.objects.store import Store
from partition.objects.tables import bulk_load, image_tables
from partition.objects.tables.bulk_load import LARGE_BYTES, BulkLoad
from partition.objects.tables.id_ranges import FIRST_LOCAL
from tests.support.idle import pack

PARTITIONS = (0, 1, 255, 256, 40_000, 65_535)
COLOURS = ("red", "green", "blue")
shop = Plugin("shop", "1")


@shop.kind("pet", index=["colour"])
class Pet(Object):
    colour: str = ""


TABLE = assemble([shop])
PET = TABLE.kinds.by_name["pet"]


def oid(number: int, partition: int = 3) -> int:
    return object_id(partition, FIRST_LOCAL + number)


def image(number: int, kind: str = "pet", partition: int = 3, **fields: str) -> Image:
    return Image(oid(number, partition), kind, 1, msgpack.packb(fields))


def loaded(images: list[Image]) -> Store:
    load = BulkLoad()
    for first in range(0, len(images), 5):
        load.add(images[first : first + 5])
    store = load.finish()
    store.bind(TABLE.kinds)
    store.allow_growth(1 << 30)
    return store


def pets(partitions: int) -> Store:
    return loaded([image(1, partition=at, colour="red") for at in range(partitions)])


def unpacked(store: Store) -> set[int]:
    return {at for at, rows in store._images.tables(["pet"]) if rows is not None}


@pytest.mark.parametrize("seed", range(12))
def test_a_store_behaves_like_a_dictionary(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_tables, "EXCESS_BYTES", 0)
    monkeypatch.setattr(bulk_load, "STEP_OBJECTS", 8)
    rng = random.Random(seed)

    def some_images(count: int) -> dict[int, Image]:
        kinds, notes = ("pet", "pet", "toy"), [""] * 20 + ["x" * LARGE_BYTES]
        places = [(rng.randrange(6), rng.choice(kinds), rng.choice(PARTITIONS)) for _ in range(count)]
        images = [image(*place, colour=rng.choice(COLOURS), note=rng.choice(notes)) for place in places]
        return {each.oid: each for each in images}

    model = some_images(30)
    store = loaded(list(model.values()))
    snapshot, before = store.snapshot(), dict(model)
    for _ in range(200):
        partition, colour = rng.choice(PARTITIONS), rng.choice(COLOURS)
        target = oid(rng.randrange(6), partition)
        all_pets = [model[at] for at in sorted(model) if model[at].kind == "pet"]
        matches = {pet.oid for pet in all_pets if msgpack.unpackb(pet.data)["colour"] == colour}
        match rng.randrange(10):
            case 0 | 1:
                changes = some_images(rng.randrange(8))
                store.load(changes.values())
                model |= changes
            case 2:
                store.put(Image(target, "pet", 1, None))
                model.pop(target, None)
            case 3:
                store.mark_idle()
                store.allow_growth(rng.choice((0, 1, 1 << 30)))
            case 4:
                store.pack_idle(rng.randrange(50))
            case 5:
                assert {each.oid: each for each in snapshot} == before
                snapshot, before = store.snapshot(), dict(model)
            case 6:
                assert store.image(target) == model.get(target)
                holders = store.index(PET).holders("colour", colour, partition)
                assert holders == {at for at in matches if at >> 48 == partition}
            case 7:
                later = [pet for pet in all_pets if pet.oid > target]
                assert store.page("pet", target, 4) == later[:4]
                assert [pet for batch in store.batches("pet", target) for pet in batch] == later
            case 8 if seed % 3 == 0:
                assert set(store.index(PET).partitions("colour", colour)) == {at >> 48 for at in matches}
            case 9:
                store.check_invariants()
        assert (len(store), store.size) == (len(model), sum(len(each.data) for each in model.values()))
    moved = store.keep(1, 256)
    pack(store)
    store.check_invariants()
    assert {each.oid: each for each in (*store, *moved)} == model
    assert {each.oid >> 48 for each in store} <= {1, 255, 256}


def test_scans_unpack_nothing_and_idle_partitions_are_packed_again() -> None:
    store = pets(4)
    assert list(store.images("pet")) == store.page("pet", 0, 9) == next(store.batches("pet", 0))
    assert not store.read_indexes(TABLE.kinds, 9) and unpacked(store) == set()
    store.live(oid(1, 1))
    store.index(PET).holders("colour", "red", 2)
    store.put(image(2))
    store.mark_idle()
    store.image(oid(2))
    store.drop_idle(9)
    store.pack_idle(99)
    assert unpacked(store) == {3}
    pack(store)
    assert unpacked(store) == set() and not any(store.index(PET)._holders.values())


def test_a_burst_of_writes_unpacks_no_more_than_it_is_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_tables, "EXCESS_BYTES", 100)
    store = pets(100)
    store.allow_growth(400)
    store.load(image(1, partition=at) for at in range(100))
    assert len(unpacked(store)) < 15


def test_without_spare_memory_only_tables_that_were_packed_are_packed() -> None:
    store = pets(1)
    store.allow_growth(0)
    store.load([image(1, partition=0), image(1, partition=1)])
    pack(store)
    assert unpacked(store) == {1}


def test_tables_that_would_take_long_are_never_packed() -> None:
    crowd = [image(number, partition=1) for number in range(PACKED_TABLE_ROWS + 1)]
    store = loaded([*crowd, image(1, partition=2, name="x" * PACKED_ROW_BYTES), image(1)])
    assert unpacked(store) == {1, 2}
    assert all(oid(1, at) in store for at in (1, 2, 3))
    pack(store)
    assert unpacked(store) == {1, 2}


def test_damaged_images_are_noticed_in_a_load() -> None:
    damaged = Image(oid(2), "pet", 1, b"\xc1"), Image(oid(1, 999), "pet", 1, b"")
    store = loaded([image(1), *damaged])
    assert sorted(store.damaged(), key=lambda each: each.oid) == list(damaged) and len(store) == 3


def test_the_index_of_a_periodic_task_is_complete_before_its_first_tick() -> None:
    plugin = Plugin("zoo", "1")

    @plugin.kind("pet", index=["colour"])
    class Animal(Object):
        colour: str = ""

    def feed(ctx: Context) -> None: ...

    plugin.every(hz=1, kind=Animal, where={"colour": "red"})(feed)
    store, kinds = pets(3), assemble([plugin]).kinds
    while store.read_indexes(kinds, 1):
        pass
    store.bind(kinds)
    assert len(store.index(kinds.by_name["pet"])._holders["colour"]["red"]) == 3 and not unpacked(store)
