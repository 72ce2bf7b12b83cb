"""Damaged images: which are recovered, and that any other blocks only its object."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest

from connserver import Context, Object, Plugin
from connserver.cluster.messages import Image
from connserver.limits import ID_RANGE
from connserver.protocol.ids import FIRST_NAMED_LOCAL, format_oid, object_id
from partition.features.administration.objects import delete_object, get_object
from partition.objects.schema import kinds
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject, is_whole, read_fields, values_in
from partition.objects.tables.id_ranges import COUNTER, FIRST_LOCAL
from tests.unit.partition.stages import ANN, HERE, Stage

SWORD = {"gold": 5, "bag": ["sword"]}
LARGE = {"things": [f"thing {number}" for number in range(600)]}

plugin = Plugin("stage", version="1")


@plugin.kind("player")
class Player(Object):
    gold: int = 0
    bag: list[str] = []


@plugin.method("stage.gold")
def gold(ctx: Context, me: Player) -> int:
    return me.gold


@plugin.method("stage.earn")
def earn(ctx: Context, me: Player) -> int:
    me.gold += 1
    return me.gold


def packed(*values: Any) -> bytes:
    return b"".join(map(msgpack.packb, values))


def image(data: bytes, oid: int = ANN, kind: str = "player") -> Image:
    return Image(oid, kind, 1, data)


def test_an_image_is_one_map_that_fills_its_bytes() -> None:
    whole = packed(SWORD)
    damaged = [whole[:end] for end in range(len(whole))]
    damaged += [whole + b"\0", packed(1, SWORD), packed([1]), b"\xc1", b"\x81\xa1a"]
    for data in damaged:
        assert not is_whole(data), data
        assert is_whole(whole) and is_whole(b"\x80")


@pytest.mark.parametrize(
    "stale", [[{"text": "x" * 100}], [SWORD, SWORD], ["bag"], [7, {"a": [1]}, None]], ids=repr
)
def test_an_object_after_stale_bytes_is_recovered(stale: list[Any]) -> None:
    """The stale bytes were always complete outputs of the packer."""
    assert read_fields(image(packed(*stale, SWORD))) == SWORD


def test_a_part_of_an_object_is_never_taken_for_the_object() -> None:
    """Large lists and maps were packed in blocks: stale bytes are then inside the object."""
    place = {"x": 1, "y": 2}
    whole = packed({**LARGE, "place": place})
    things = packed("things")
    inside = whole.replace(things, things + packed(["stale"]))  # the list and the place come after the map
    shifted = whole.replace(packed("thing 599"), packed("thing 599", "thing 598"))
    for data in (inside, shifted, packed({"count": 1}, {str(number): 1 for number in range(600)})):
        with pytest.raises(DamagedObject, match=r"player .* is damaged"):
            read_fields(image(data))
    # the last value is certain again if it has the fields of the kind
    assert read_fields(image(packed(LARGE, SWORD)), ("gold", "bag")) == SWORD
    with pytest.raises(DamagedObject):
        read_fields(image(packed(LARGE, SWORD)))


def test_concatenated_values_are_split_at_their_boundaries() -> None:
    assert values_in(packed(1, SWORD, "x")) == [packed(1), packed(SWORD), packed("x")]
    with pytest.raises(ValueError, match="from 1 on"):
        values_in(packed(1) + b"\xc1")


def test_a_call_uses_a_recovered_object_and_repairs_its_image() -> None:
    stage = Stage(plugin)
    stage.store.receive(image(packed({"text": "stale"}, SWORD)))
    assert not stage.store.damaged()
    assert stage.ok("stage.gold").result == {"result": 5}
    assert stage.ok("stage.earn").result == {"result": 6}
    stored = stage.store.image(ANN)
    assert stored is not None and stored.data == packed({**SWORD, "gold": 6})


def test_a_damaged_object_is_refused_by_name_and_stays_as_it_is() -> None:
    stage = Stage(plugin)
    broken = image(packed(SWORD)[:-3])
    stage.store.receive(broken)
    for method in ("stage.gold", "stage.earn"):
        error = stage.call(method).error
        assert error is not None and error.reason.startswith(f"player {format_oid(ANN)} is damaged")
    refusal = stage.run.open_user(ANN, "ann").error
    assert refusal is not None and refusal.reason == error.reason and not stage.incidents
    assert stage.store.damaged() == [broken] and get_object(stage.run, ANN).damaged
    assert not list(stage.store.samples("player", 9)), "it says nothing about a new version of the plugin"
    outcome = delete_object(stage.run, ANN)
    assert outcome.images == [Image(ANN, "player", 1, None)] and not stage.store.damaged()


def test_a_damaged_image_is_never_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = Stage(plugin)
    before = stage.store.image(ANN)
    monkeypatch.setattr(kinds, "_pack", lambda fields: packed({"text": "stale"}, fields))
    outcome = stage.call("stage.earn")
    assert outcome.error is not None and outcome.error.reason.startswith("player") and not outcome.images
    assert stage.store.image(ANN) == before


def test_ids_of_a_damaged_counter_are_not_used_again() -> None:
    store = Store()
    used = object_id(HERE, FIRST_LOCAL + 5 * ID_RANGE)
    store.load([image(b"\x81", object_id(HERE, 0), COUNTER), image(packed(SWORD), used)])
    first, images = store.allocate(HERE)
    assert FIRST_LOCAL + 1_000_000 * ID_RANGE < first < FIRST_NAMED_LOCAL and len(images) == 1
    store.check_invariants()
