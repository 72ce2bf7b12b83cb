"""Which stored fields a change of plugins makes invisible."""

from typing import Any, TypedDict

import msgpack
import pytest

from connserver import Object, Plugin, transient
from connserver.cluster.findings import LostField, merged
from connserver.cluster.invisible_fields import invisible
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from partition.declared.plugin_table import PluginTable
from partition.loading.assembly import assemble
from partition.objects.store import Store
from partition.versions.compatibility.objects import MAX_COUNTED_OBJECTS
from tests.support.verdicts import verdict_of


class Spot(TypedDict):
    x: int
    y: int


class Line(TypedDict):
    x: int


class Ship(TypedDict):
    name: str
    at: Spot


class LostShip(TypedDict):
    name: str
    at: Line


class NamelessShip(TypedDict):
    at: Spot


def plugins(kind: str = "pet", *, schema: int = 1, name: str = "p", **fields: Any) -> PluginTable:
    """A table with one kind. `fields`: name → annotation, or (annotation, marker)."""
    plugin = Plugin(name, version="1")
    hints = {field: given[0] if type(given) is tuple else given for field, given in fields.items()}
    body = {field: given[1] if type(given) is tuple else None for field, given in fields.items()}
    cls: Any = type("Pet", (Object,), {**body, "__annotations__": {n: h | None for n, h in hints.items()}})
    plugin.kind(kind, schema=schema)(cls)
    if schema > 1:
        plugin.migrate(kind, to=schema)(lambda fields: fields)
    return assemble([plugin])


def store_of(count: int, **fields: Any) -> Store:
    store = Store()
    for number in range(count):
        store.put(Image((1 << 20) + number, "pet", 1, msgpack.packb(fields)))
    return store


SHIP = {"name": "ann", "at": {"x": 1, "y": 2}}
OLD = plugins(ships=list[Ship], age=int)


def found(new: PluginTable, store: Store, old: PluginTable = OLD) -> Any:
    """(field, objects, successor) of what becomes invisible."""
    rows = [each for each in verdict_of(store, old, new).findings if each.code == "invisible"]
    return [(one.lost.field, None if one.is_partial else one.count, one.lost.successor) for one in rows]


def test_fields_and_members_are_named_by_their_paths() -> None:
    store = store_of(3, ships=[SHIP, SHIP], age=4)
    assert found(OLD, store) == []
    assert found(plugins(fleet=list[Ship], age=int), store) == [("ships", 3, "fleet")]
    assert found(plugins(ships=list[LostShip], age=int), store) == [("ships.*.at.y", 3, "")]
    assert found(plugins(ships=list[NamelessShip]), store) == [("age", 3, ""), ("ships.*.name", 3, "")]
    assert found(plugins(ships=list, age=int), store) == []  # a list of anything shows everything
    assert found(plugins(ships=list[Ship], age=(int, transient(0))), store) == []  # it keeps its value


def test_a_removal_hides_nothing_if_no_object_has_the_value() -> None:
    store = store_of(MAX_COUNTED_OBJECTS + 1, ships=[])
    assert found(plugins(ships=list[LostShip]), store) == []
    assert found(plugins(ships=list[Ship], schema=2), store) == []  # a migration may use it


def test_what_was_invisible_before_is_not_named_again() -> None:
    store = store_of(2, ships=[SHIP], age=4)
    assert found(plugins(), store, old=plugins(age=int)) == [("age", 2, "")]
    assert found(plugins(), store, old=plugins("dog")) == [("age", 2, ""), ("ships", 2, "")]  # reattached


def test_a_kind_that_its_plugin_does_not_declare_any_more_is_named() -> None:
    store = store_of(2, age=4)
    assert found(plugins("dog"), store) == [("", 2, "")]
    assert found(plugins("dog", name="q"), store) == []  # detached on purpose


def test_groups_are_summed_up() -> None:
    one = invisible(LostField("pet", "age", 1), 2)
    (both,) = merged([one, invisible(one.lost, 1)])
    assert "stays stored in 3 objects" in str(both)
    assert "stays stored in at least 2" in str(merged([one, invisible(one.lost, None)])[0])


def test_a_fixed_option_must_be_a_json_value() -> None:
    plugin = Plugin("p", version="1")
    plugin.kind("pet", fixed={"order": {"a", "b"}})(type("Pet", (Object,), {}))
    with pytest.raises(PluginLoadError, match=r"the fixed option 'order' is .* use a JSON value"):
        assemble([plugin])
