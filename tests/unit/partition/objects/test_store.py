"""The store: images, live objects, lists by kind and partition, indexes and ids."""

from __future__ import annotations

import random
import tracemalloc
from typing import Any, ClassVar

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver import Object, Plugin, transient
from connserver.cluster.messages import Image
from connserver.protocol.ids import object_id
from partition.loading.assembly import assemble
from partition.objects.live_objects import IDLE_OBJECT_BYTES, KEPT_IDLE_BYTES
from partition.objects.schema.kinds import TRANSIENT, Kinds
from partition.objects.search import indexes
from partition.objects.search.indexes import LARGE_OBJECT_BYTES, MARKED_OBJECTS
from partition.objects.store import Store
from tests.support.tracing import tracing

plugin = Plugin("stage", version="1")


@plugin.kind("pet", index=["colour"], unique=["name"])
class Pet(Object):
    colour: str = "grey"
    name: str | None = None
    mood: int = transient(0)
    legs: ClassVar[int] = 4

    @property
    def calm(self) -> bool:
        return self.mood == 0


@plugin.kind("toy")
class Toy(Object):
    colour: str = "red"


TABLE = assemble([plugin])
PET = TABLE.kinds.by_name["pet"]


def oid(number: int, partition: int = 3) -> int:
    return object_id(partition, (1 << 20) + number)


def image(number: int, kind: str = "pet", partition: int = 3, **fields: Any) -> Image:
    return Image(oid(number, partition), kind, 1, msgpack.packb(fields))


@pytest.fixture
def store() -> Store:
    store = Store()
    store.bind(TABLE.kinds)
    return store


def test_images_are_in_the_order_of_ids_and_system_objects_are_never_live(store: Store) -> None:
    store.load([image(2), image(1, "toy"), image(3, "cs.session"), image(1, partition=2)])
    assert [one.oid for one in store.images()] == [oid(1, 2), oid(1), oid(2), oid(3)]
    assert [one.oid for one in store.images("pet")] == [oid(1, 2), oid(2)]
    assert len(store) == 4 and oid(2) in store and oid(9) not in store
    assert store.live(oid(3)) is None and store.live(oid(9)) is None
    assert store.partitions("pet") == [2, 3] and store.schemas() == {"pet": {1}, "toy": {1}}


def test_a_live_object_is_dropped_when_another_image_is_put(store: Store) -> None:
    store.put(image(1, colour="red"))
    live = store.live(oid(1))
    assert live is not None and store.live(oid(1)) is live
    store.put(image(1, colour="blue"))
    assert store.live(oid(1)).__dict__["colour"] == "blue"
    store.put(Image(oid(1), "pet", 1, None))
    assert store.live(oid(1)) is None and store.image(oid(1)) is None
    store.check_invariants()


def test_an_object_changed_outside_a_callback_is_detected(store: Store) -> None:
    store.put(image(1, colour="red"))
    pet: Any = store.live(oid(1))
    pet.mood = 5
    store.check_invariants()
    pet.colour = "blue"
    with pytest.raises(AssertionError, match=r"changed outside a callback.*keep a Ref"):
        store.check_invariants()


def test_the_index_is_built_when_needed_and_then_updated(store: Store) -> None:
    store.load([image(1, colour="red"), image(2), image(1, partition=4, colour="red")])
    index = store.index(PET)
    assert index.holders("colour", "red", 3) == {oid(1)} and index.holders("colour", "grey", 3) == {oid(2)}
    assert sorted(index.partitions("colour", "red")) == [3, 4]
    store.put(image(2, colour="red"))
    assert index.holders("colour", "red", 3) == {oid(1), oid(2)}
    store.put(image(1, "toy", colour="red"))
    assert index.holders("colour", "red", 3) == {oid(2)}
    store.put(Image(oid(2), "pet", 1, None))
    assert index.holders("colour", "red", 3) == set() and list(index.partitions("colour", "red")) == [4]
    store.check_invariants()


@pytest.mark.parametrize("period", range(231, 260, 4))
def test_an_interrupted_lookup_continues_where_it_was(
    store: Store, period: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The time limit raises an exception between any two steps of the callback."""
    monkeypatch.setattr(indexes, "FEW_IDS", 2)
    monkeypatch.setattr(indexes, "BUILD_BATCH_OBJECTS", 2)
    store.load([image(number, colour=str(number % 3)) for number in range(30)])
    store.bind(Kinds())
    store.bind(TABLE.kinds)
    for number in range(10):
        store.put(image(number, colour=str(number % 3), name=str(number)))
    steps = 0

    def interrupt(frame: Any, event: str, argument: Any) -> Any:
        nonlocal steps
        if not frame.f_globals["__name__"].startswith("partition."):
            return None
        steps += 1
        if steps % period == 0:
            raise TimeoutError
        return interrupt

    index, attempts = store.index(PET), 0
    while True:
        attempts += 1
        try:
            with tracing(interrupt):
                holders = index.holders("colour", "1", 3)
            break
        except TimeoutError:
            assert attempts < 100
    assert attempts > 3 and holders == {oid(number) for number in range(1, 30, 3)}
    store.check_invariants()


def test_indexes_are_kept_when_other_plugins_change(store: Store) -> None:
    store.load([image(number, colour="red") for number in range(5)])
    while store.read_indexes(TABLE.kinds, 2):
        pass
    index = store.index(PET)
    other = Plugin("other", version="1")
    other.kind("thing")(type("Thing", (Object,), {"__annotations__": {"number": int}}))
    store.bind(Kinds.of([*TABLE.kinds.by_class.values(), *assemble([other]).kinds.by_class.values()]))
    assert store.index(PET) is index and not index.read(0), "no object has to be read again"
    store.check_invariants()


@pytest.mark.parametrize("change", ["code", "default", "fields", "objects to migrate"])
def test_a_reload_keeps_an_index_only_if_it_still_fits(store: Store, change: str) -> None:
    store.load([image(1, colour="red"), image(2)])
    if change == "objects to migrate":
        store.put(Image(oid(3), "pet", 2, msgpack.packb({})))
    index, newer = store.index(PET), Plugin("stage", version="2")
    default = "white" if change == "default" else "grey"

    @newer.kind("pet", index=["colour"], unique=[] if change == "fields" else ["name"])
    class Pet2(Object):
        colour: str = default
        name: str | None = None

    kinds = assemble([newer]).kinds
    store.read_indexes(kinds, 1)
    store.put(image(4))
    store.bind(kinds)
    reloaded = store.index(kinds.by_name["pet"])
    assert (reloaded is index) == (change == "code")
    assert reloaded.holders("colour", default, 3) == {oid(2), oid(4)}
    store.check_invariants()


def test_changes_on_a_backup_leave_little_to_the_first_lookup(store: Store) -> None:
    for number in range(5_000):
        store.put(image(number, colour="red"))
    index = store.index(PET)
    assert not index.read(2 * MARKED_OBJECTS)
    assert len(index.holders("colour", "red", 3)) == 5_000


def test_an_object_that_cannot_be_read_is_not_indexed(store: Store) -> None:
    newer = Image(oid(1), "pet", 7, msgpack.packb({"colour": "red"}))
    store.load([newer, image(2, colour="red"), image(3, colour=["red"])])
    assert store.index(PET).holders("colour", "red", 3) == {oid(2)}
    store.put(image(1, colour="red"))
    assert store.index(PET).holders("colour", "red", 3) == {oid(1), oid(2)}


CHANGES = st.lists(
    st.tuples(
        st.integers(0, 4),
        st.sampled_from(["pet", "toy", "cs.room"]),
        st.sampled_from([3, 4]),
        st.sampled_from(["red", "grey", None]),
    ),
    max_size=20,
)


@pytest.mark.slow
@given(CHANGES)
def test_lists_and_indexes_agree_after_random_changes(changes: Any) -> None:
    store = Store()
    store.bind(TABLE.kinds)
    store.index(PET)
    model: dict[int, Image] = {}
    for number, kind, partition, colour in changes:
        put = image(number, kind, partition, colour=colour)
        if colour is None:
            put = Image(put.oid, kind, 1, None)
            model.pop(put.oid, None)
        else:
            model[put.oid] = put
        store.put(put)
        store.check_invariants()
    assert list(store.images()) == [model[one] for one in sorted(model)]
    for colour in ("red", "grey"):
        expected = {
            one.oid
            for one in model.values()
            if one.kind == "pet" and one.oid >> 48 == 3 and msgpack.unpackb(one.data)["colour"] == colour
        }
        assert store.index(PET).holders("colour", colour, 3) == expected


@pytest.mark.parametrize("seed", range(12))
def test_indexes_and_snapshots_survive_changes_and_splits(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The limits are so low that every form of an index entry occurs."""
    monkeypatch.setattr(indexes, "FEW_IDS", 2)
    monkeypatch.setattr(indexes, "MARKED_OBJECTS", 2)
    monkeypatch.setattr(indexes, "BUILD_BATCH_OBJECTS", 2)
    chance, store, last = random.Random(seed), Store(), 700

    def new_image() -> Image:
        fields = {"colour": chance.choice("aaaabbc"), "name": str(chance.randrange(40))}
        fields["notes"] = "x" * chance.choice([0, LARGE_OBJECT_BYTES])
        return image(
            chance.randrange(8),
            chance.choice(["pet"] * 5 + ["toy"]),
            chance.randrange(0, last + 1, 100),
            **fields,
        )

    model = {one.oid: one for one in (new_image() for _ in range(30))}
    store.load(model.values())
    store.bind(TABLE.kinds)
    index, snapshots = store.index(PET), []
    for _ in range(300):
        put, step = new_image(), chance.randrange(40)
        if step < 30:
            model[put.oid] = put
            if step < 12 and put.kind == "pet":
                store.update(put, PET.load(put))
            else:
                store.put(put)
        elif step < 35:
            model.pop(put.oid, None)
            store.put(Image(put.oid, put.kind, 1, None))
        elif step == 35:
            index.read(3)
            store.trim_indexes(1)
        elif step == 36:
            snapshots.append((store.snapshot(), set(model.values())))
        elif step == 37 and last > 200:
            last -= chance.choice([100, 200])
            moved = {model.pop(one) for one in list(model) if one >> 48 > last}
            snapshots.append((store.keep(0, last), moved))
        elif step == 38:
            pets = [one for one in model.values() if one.kind == "pet"]
            expected = {one.oid for one in pets if msgpack.unpackb(one.data)["colour"] == "a"}
            partitions = index.partitions("colour", "a")
            assert sorted(partitions) == sorted({one >> 48 for one in expected})
            assert {one for at in partitions for one in index.holders("colour", "a", at)} == expected
    store.check_invariants()
    assert set(store) == set(model.values()) and len(store) == len(model)
    assert snapshots and all(sorted(taken, key=str) == sorted(images, key=str) for taken, images in snapshots)


@pytest.mark.slow
def test_a_small_indexed_object_takes_less_than_250_bytes() -> None:
    store = Store()
    tracemalloc.start()
    try:
        for number in range(10_000):
            owner = number // 10
            data = msgpack.packb({"colour": f"{owner:05}", "notes": "x" * 34})
            store.put(Image(oid(number, owner), b"pet".decode(), 1, data))
        store.bind(TABLE.kinds)
        store.read_indexes(TABLE.kinds, len(store))
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert store.size == 56 * len(store) and used < 250 * len(store)


def drop_idle(store: Store) -> None:
    while store.drop_idle(1):
        pass


def test_only_objects_that_were_not_used_are_dropped_as_idle(store: Store) -> None:
    store.load([image(1), image(2), image(3), image(4, notes="x" * IDLE_OBJECT_BYTES)])
    idle, used, large = (store.live(oid(number)) for number in (1, 2, 4))
    store.mark_idle()
    store.live(oid(2))
    new = store.live(oid(3))
    drop_idle(store)
    assert store.live(oid(1)) is not idle
    assert store.live(oid(2)) is used and store.live(oid(3)) is new and store.live(oid(4)) is large


def test_only_the_most_recently_used_large_objects_stay_live(store: Store) -> None:
    store.load([image(number, notes="x" * (KEPT_IDLE_BYTES // 3)) for number in range(1, 5)])
    instances = {}
    for number in (1, 2, 1, 3, 1, 4):
        store.mark_idle()
        instances.setdefault(number, store.live(oid(number)))
        drop_idle(store)
    store.mark_idle()
    drop_idle(store)
    assert [number for number, live in instances.items() if store.is_live(oid(number), live)] == [1, 4]


def test_a_large_object_that_had_to_make_room_does_not_stay_live_when_idle(store: Store) -> None:
    store.put(image(1, notes="x" * IDLE_OBJECT_BYTES))
    store.live(oid(1))
    store.drop_live()
    store.live(oid(1))
    store.mark_idle()
    drop_idle(store)
    assert store.live_count == 0


def test_idle_objects_make_room_first_and_then_the_newest(store: Store) -> None:
    store.load([image(number) for number in range(1, 5)])
    store.live(oid(1))
    store.mark_idle()
    for number in (2, 3, 4):
        store.live(oid(number))
    for remaining in ([2, 3, 4], [2, 3], [2]):
        assert store.drop_live(1)
        assert [number for number in range(1, 5) if store.already_live(oid(number))] == remaining


def test_an_old_object_makes_room_eventually_although_it_is_not_idle_yet(store: Store) -> None:
    store.load([image(1), image(2)])
    store.live(oid(1))
    for _ in range(8):
        store.live(oid(2))
        store.drop_live(1)
    assert store.already_live(oid(1)) is None


def test_an_idle_object_stays_live_for_its_transient_values(store: Store) -> None:
    store.load([image(1), image(2)])
    excited, calmed = store.live(oid(1)), store.live(oid(2))
    excited.mood = 5
    store.transients_changed(oid(2), {"mood": None})
    store.mark_idle()
    drop_idle(store)
    assert store.live(oid(1)) is excited
    assert store.transients_of(oid(2)) == (calmed, {"mood": 0}), "its snapshot still has the former mood"


def test_a_return_to_the_default_can_still_be_saved_after_a_reload(store: Store) -> None:
    store.put(image(1))
    store.live(oid(1))
    store.transients_changed(oid(1), {"mood": None})
    store.bind(Kinds.of(TABLE.kinds.by_class.values()))
    assert dict(store.transients()) == {oid(1): {"mood": 0}}


def test_an_interrupted_reservation_of_ids_is_undone(store: Store) -> None:
    mark = store.ids.mark(3)
    store.ids.take(3)
    store.ids.reset(3, mark)
    assert len(store) == 0 and store.allocate(3)[0] == 1 << 20
    store.check_invariants()


def test_transient_fields_survive_a_reload_of_the_plugin(store: Store) -> None:
    store.put(image(1, colour="red"))
    pet: Any = store.live(oid(1))
    pet.mood = 5
    newer = Plugin("stage", version="2")

    class Pet2(Object):
        colour: str = "grey"
        mood: int = transient(0)
        speed: float = transient(1.0)

    newer.kind("pet")(Pet2)
    store.bind(assemble([newer]).kinds)
    assert store.live(oid(1)).__dict__ == {"colour": "red", "mood": 5, "speed": 1.0}
    assert dict(store.transients()) == {oid(1): {"mood": 5, "speed": 1.0}}
    other = Store()
    other.bind(TABLE.kinds)
    other.put(image(1, colour="red"))
    other.restore_transients(oid(1), {"mood": 7, "speed": 2.0})
    other.restore_transients(oid(2), {"mood": 7})
    assert other.live(oid(1)).__dict__["mood"] == 7
    other.restore_transients(oid(1), {"mood": "bad"})
    assert other.live(oid(1)).__dict__["mood"] == 7


def test_a_kind_can_have_attributes_that_are_not_fields(store: Store) -> None:
    store.put(image(1))
    pet: Any = store.live(oid(1))
    assert set(PET.fields) == {"colour", "name", "mood"} and pet.legs == 4 and pet.calm


@pytest.mark.parametrize("use", ["only images", "indexed", "live", "damaged"])
def test_a_batch_of_images_has_the_same_effect_as_single_ones(use: str) -> None:
    choose, batched, single = random.Random(1), Store(), Store()
    if use == "indexed":
        batched.bind(TABLE.kinds)
        batched.index(PET).holders("colour", "red", 3)
    contents = [None, *(msgpack.packb({"colour": colour}) for colour in ("red", "green"))]
    for _ in range(60):
        before, snapshot = list(batched), batched.snapshot()
        images = [
            Image(
                oid(number, 3 + number // 8),
                TRANSIENT if number % 8 < 4 else choose.choice(["pet", "toy"]),
                1,
                b"\x81" if use == "damaged" and choose.random() < 0.05 else choose.choice(contents),
            )
            for number in choose.sample(range(16), 10)
        ]
        batched.receive_all(images)
        for one in images:
            single.receive(one)
        assert list(batched.images()) == list(single.images()) and list(snapshot) == before
        assert set(batched.damaged()) == set(single.damaged())
        batched.check_invariants()
        if use == "live":
            batched.live(images[0].oid)
