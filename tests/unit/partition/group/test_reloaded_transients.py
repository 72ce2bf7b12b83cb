"""A change of plugins keeps, moves and migrates transient and fast fields, or says what it would reset."""

from __future__ import annotations

from collections.abc import Callable
from itertools import permutations
from typing import Any, TypedDict

import msgpack
import pytest

from connserver import Context, Member, Plugin, RoomObject, method, shared, transient
from connserver.admin.plugins.consent import Risks
from connserver.cluster.findings import Finding, LostField, merged
from connserver.devtools.reloader import _refuse_losses
from connserver.errors import ClusterError, PluginLoadError
from connserver.limits import OBJECT_BYTES
from partition.loading.assembly import assemble
from partition.objects.schema.conversion import TransientValues
from partition.objects.schema.kinds import TRANSIENT
from partition.testing import TestWorld
from tests.support.verdicts import verdict_of

Fields = dict[str, Any]


class Puck(TypedDict):
    x: float


class SpinningPuck(TypedDict):
    x: float
    spin: int


STORAGE: dict[str, Callable[[], Any]] = {
    "stored": lambda: shared({}),
    "transient": lambda: transient({}),
    "fast": lambda: shared({}, fast=True),
}


def rink(storage: str = "fast", name: str = "pucks", entry: Any = Puck, schema: int = 1) -> Plugin:
    def fill(self: RoomObject, ctx: Context, member: Member, count: int) -> None:
        setattr(self, name, pucks(count))

    body = {
        "__annotations__": {name: dict[str, entry], "goals": int},
        "__module__": __name__,
        name: STORAGE[storage](),
        "goals": 3,
        "fill": method("rink.fill")(fill),
    }
    plugin = Plugin("hockey", version="1.0.0")
    plugin.room("rink", schema=schema)(type("Rink", (RoomObject,), body))
    return plugin


def pucks(count: int, **more: int) -> Fields:
    return {f"puck{number}": {"x": number + 0.5, **more} for number in range(count)}


def match(storage: str = "fast", count: int = 2) -> TestWorld:
    world = TestWorld([rink(storage)])
    ann = world.login("ann")
    ann.join("rink")
    assert ann.call("rink.fill", room="rink", count=count)["status"] == 0
    world.advance(1)
    return world


def state(world: TestWorld) -> Fields:
    world.check()
    (fields,) = world.all("rink").values()
    return fields


def spinning(migration: Callable[[Fields], Fields]) -> Plugin:
    plugin = rink(entry=SpinningPuck, schema=2)
    plugin.migrate("rink", to=2)(migration)
    return plugin


def add_spin(fields: Fields) -> Fields:
    return {**fields, "pucks": {key: {**puck, "spin": 1} for key, puck in fields["pucks"].items()}}


def warnings_for(world: TestWorld, plugin: Plugin) -> list[str]:
    cluster, texts = world._cluster, []
    for group in cluster.groups:
        verdict = verdict_of(group.store, cluster.plugins, assemble([plugin]))
        texts += [each.text for each in verdict.findings if each.code in ("reset", "unreadable", "misread")]
    return texts


@pytest.mark.slow(after=7)
@pytest.mark.parametrize("count", [2, 400])
@pytest.mark.parametrize("is_renamed", [False, True])
@pytest.mark.parametrize(("before", "after"), [*permutations(STORAGE, 2), ("fast", "fast")])
@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_a_moved_field_keeps_its_value(before: str, after: str, is_renamed: bool, count: int) -> None:
    world, name = match(before, count), "discs" if is_renamed else "pucks"

    def version(storage: str) -> Plugin:
        plugin = rink(storage, name, schema=1 + is_renamed)
        if is_renamed:
            plugin.migrate("rink", to=2, renamed={"pucks": "discs"})
        return plugin

    plugin = version(after)
    assert warnings_for(world, plugin) == []
    world.use([plugin], allow_harm=before == "transient")
    assert state(world) == {name: pucks(count), "goals": 3}
    world.restart(1)
    assert state(world) == {name: pucks(count), "goals": 3}
    world.use([version(before)], allow_harm=after == "transient")
    assert state(world) == {name: pucks(count), "goals": 3}


@pytest.mark.parametrize(("before", "after"), [("fast", "stored"), ("stored", "fast"), ("transient", "fast")])
def test_members_see_a_moved_field(before: str, after: str) -> None:
    world = match(before)
    bob = world.login("bob")
    bob.join("rink")
    world.use([rink(after)], allow_harm=before == "transient")
    world.advance(1)
    assert bob.shared("rink")["pucks"] == pucks(2)


def test_the_stored_value_does_not_return_after_the_moved_field_was_emptied() -> None:
    world = match("stored")
    world.restart(1)
    for group in world._cluster.groups:
        group.store.drop_live()
    world.use([rink("fast")])
    assert state(world)["pucks"] == pucks(2)
    bob = world.login("bob")
    bob.join("rink")
    bob.call("rink.fill", room="rink", count=0)
    world.advance(1)
    world.restart(1)
    assert state(world)["pucks"] == {}


@pytest.mark.parametrize("count", [2, 400])
@pytest.mark.parametrize("when", ["live", "unread", "loading"])
@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_a_migration_converts_fast_fields_once(when: str, count: int) -> None:
    def speed_up(fields: Fields) -> Fields:
        for puck in fields["pucks"].values():
            puck["spin"] = puck.get("spin", 0) + 1
        return fields

    world, plugin = match(count=count), spinning(speed_up)
    if when == "loading":  # as after a crash in the middle of a reload
        world._cluster.plugins = assemble([plugin])
        world.restart(1)
    else:
        for group in world._cluster.groups if when == "unread" else ():
            for image in list(group.store.images("rink")):
                transients = group.store.changed_transients(image)
                group.store.restore_later(image.oid, TransientValues(transients.values, transients.schema))
        world.use([plugin])
    assert state(world)["pucks"] == pucks(count, spin=1)
    world.restart(1)
    assert state(world)["pucks"] == pucks(count, spin=1)


@pytest.mark.parametrize(("before", "after"), list(permutations(STORAGE, 2)))
@pytest.mark.filterwarnings("ignore:A rollback will be refused", "ignore:Released clients may misread")
def test_a_migration_reads_a_field_that_moves(before: str, after: str) -> None:
    def migrate(fields: Fields) -> Fields:
        fields["goals"] += 1
        return add_spin(fields)

    world, plugin = match(before), rink(after, entry=SpinningPuck, schema=2)
    plugin.migrate("rink", to=2)(migrate)
    assert warnings_for(world, plugin) == []
    world.use([plugin], allow_harm=before == "transient")
    assert state(world) == {"pucks": pucks(2, spin=1), "goals": 4}
    world.restart(1)
    assert state(world) == {"pucks": pucks(2, spin=1), "goals": 4}


@pytest.mark.filterwarnings("ignore:A rollback will be refused", "ignore:Released clients may misread")
def test_a_migration_can_still_tell_that_a_stored_field_is_absent() -> None:
    def migrate(fields: Fields) -> Fields:
        try:
            return {"discs": fields["discs"]}
        except KeyError:
            return {"discs": fields["pucks"]}

    world, plugin = match("stored"), rink("stored", "discs", schema=2)
    plugin.migrate("rink", to=2)(migrate)
    with pytest.raises(PluginLoadError, match="removes goals"):
        world.use([plugin])
    world.use([plugin], delete_data=True)
    assert state(world)["discs"] == pucks(2)


@pytest.mark.parametrize(
    ("migration", "goals", "kept"),
    [
        (lambda fields: {"goals": fields["goals"] + 1}, 4, 2),
        (lambda fields: {name: value * 10 for name, value in fields.items()}, 30, 2),
        (lambda fields: {"goals": 7 + len(fields.pop("pucks"))}, 9, 0),
    ],
)
@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_a_migration_changes_only_the_transient_fields_that_it_names(
    migration: Callable[[Fields], Fields], goals: int, kept: int
) -> None:
    world, plugin = match(), rink(schema=2)
    plugin.migrate("rink", to=2)(migration)
    world.use([plugin])
    world.restart(1)
    assert state(world) == {"pucks": pucks(kept), "goals": goals}


def test_snapshots_keep_the_form_that_release_0_3_0_reads_and_writes() -> None:
    world = match()
    (group,) = [group for group in world._cluster.groups if group.store.partitions(TRANSIENT)]
    (image,) = group.store.images(TRANSIENT)
    snapshot = msgpack.unpackb(image.data)
    assert snapshot["fields"] == {"pucks": pucks(2)}
    group.system_objects.write(image.oid, TRANSIENT, {"of": snapshot["of"], "fields": {"pucks": pucks(3)}})
    world.restart(1)
    assert state(world)["pucks"] == pucks(3)


def test_a_migration_that_moves_no_value_leaves_its_snapshots_to_the_delayed_writes() -> None:
    """A new primary converts while it loads, where one log entry would have to hold all snapshots."""
    world = match()
    (group,) = [group for group in world._cluster.groups if group.store.partitions(TRANSIENT)]
    before = list(group.store.images(TRANSIENT))
    world._cluster.plugins = assemble([spinning(add_spin)])
    world._cluster._replace(group.group, group.store.images())
    group = world._cluster.groups[group.group]
    assert list(group.store.images(TRANSIENT)) == before
    world.advance(0.5)
    (image,) = group.store.images(TRANSIENT)
    assert msgpack.unpackb(image.data)["fields"] == {"pucks": pucks(2, spin=1)}


def test_values_survive_while_the_plugin_is_detached() -> None:
    world = match()
    world.use([])
    world.use([spinning(add_spin)])
    assert state(world)["pucks"] == pucks(2, spin=1)


@pytest.mark.parametrize(("before", "after"), [("fast", "fast"), ("stored", "fast"), ("transient", "stored")])
def test_a_reset_is_announced_once_with_its_remedies(before: str, after: str) -> None:
    world, plugin = match(before), rink(after, entry=SpinningPuck)
    (text,) = warnings_for(world, plugin)
    assert "values of pucks" in text and "'spin' is missing" in text
    assert "NotRequired" in text and '@plugin.migrate("rink", to=2)' in text
    world.use([plugin], delete_data=True, allow_harm=before == "transient")
    (incident,) = world.incidents.values()
    assert "'pucks' was reset" in incident
    assert warnings_for(world, plugin) == []


def test_a_rename_without_a_migration_is_announced() -> None:
    (text,) = warnings_for(match(), rink(name="discs"))
    assert 'renamed={"pucks": "discs"}' in text
    assert warnings_for(match(count=0), rink(name="discs")) == []


@pytest.mark.parametrize("storage", ["fast", "transient"])
def test_a_removed_field_is_announced_unless_it_is_empty_or_dropped(storage: str) -> None:
    plugin = rink(name="names", entry=str, schema=2)
    plugin.migrate("rink", to=2, dropped=["pucks"])
    assert warnings_for(match(storage), plugin) == []
    assert warnings_for(match(storage, count=0), rink(name="names", entry=str)) == []
    (text,) = warnings_for(match(storage), rink(name="names", entry=str))
    assert "pucks is no longer declared, so a reload discards" in text and "renamed" not in text


def test_dev_accepts_only_the_loss_of_removed_fields() -> None:
    removed = Finding("reset", "note", "pucks is gone", lost=LostField("rink", "pucks"))
    _refuse_losses("hockey", [], Risks([removed]))
    resets = merged([removed, Finding("reset", "reset", "pucks was renamed", lost=removed.lost), removed])
    with pytest.raises(ClusterError, match="renamed"):
        _refuse_losses("hockey", [], Risks(resets))


@pytest.mark.slow
def test_a_field_that_is_too_large_to_be_stored_is_announced_with_the_limit() -> None:
    (text,) = warnings_for(match("transient", count=55_000), rink("stored"))
    assert "too large" in text and str(OBJECT_BYTES) in text and "NotRequired" not in text


def test_a_migration_that_fails_on_live_values_is_refused() -> None:
    plugin = spinning(lambda fields: {"goals": sum(puck["y"] for puck in fields["pucks"].values())})
    with pytest.raises(PluginLoadError, match="KeyError: 'y'"):
        match().use([plugin], delete_data=True)


class OtherPuck(TypedDict):
    y: float


class BarePuck(TypedDict, total=False):
    y: float


class OptionalPuck(TypedDict, total=False):
    x: float


@pytest.mark.parametrize("count", [2, 400])
@pytest.mark.parametrize("storage", ["fast", "transient"])
@pytest.mark.parametrize("loss", ["only field", "field", "misfit", "key"])
@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_discarded_values_do_not_return_after_a_crash(loss: str, storage: str, count: int) -> None:
    world = match(storage, count)
    versions = {
        "only field": rink("stored", "discs"),
        "field": rink(storage, "discs"),
        "misfit": rink(storage, entry=OtherPuck),
        "key": rink(storage, entry=BarePuck),
    }
    world.use([versions[loss]], allow_harm=True)
    assert bool(world.incidents) == (loss == "misfit")
    world.incidents.clear()
    world.use([rink(storage, entry=OptionalPuck)])
    expected = {key: {} for key in pucks(count)} if loss == "key" else {}
    assert state(world)["pucks"] == expected
    world.advance(1)
    world.restart(1)
    assert state(world)["pucks"] == expected


def test_a_new_primary_finishes_moving_a_field_within_one_schema() -> None:
    world = match("fast")
    world._cluster.plugins = assemble([rink("stored")])
    world.restart(1)
    assert state(world)["pucks"] == pucks(2)
