"""Change tracking behaves the same at every size, and its cost follows what a callback uses."""

from __future__ import annotations

import enum
import random
import sys
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any, Literal, NotRequired, TypedDict
from unittest.mock import patch

import msgpack
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from connserver import Context, Object, Plugin, Ref, transient
from connserver.protocol.objects import copied
from partition.objects.schema import fields
from partition.objects.schema.fields import field_type
from partition.objects.tracking.large_maps import MAX_BLIND_COPIES
from partition.objects.tracking.small_values import LARGE_LIST_ITEMS, LARGE_MAP_BYTES
from partition.objects.tracking.stored_entries import BLOCK_ENTRIES
from partition.objects.tracking.watched_maps import WatchedMap
from partition.objects.transaction import Transaction
from tests.support.tracing import count_calls
from tests.unit.partition.stages import ANN, HERE, Stage

plugin = Plugin("stage", version="1")


class Unit(TypedDict):
    x: float
    hp: int
    name: str
    owner: Ref[Object] | None
    path: list[int]
    marks: NotRequired[dict[str, int]]


@plugin.kind("player")
class Player(Object):
    gold: int = 0
    units: dict[str, Unit] = {}
    queue: list[Unit] = []
    files: dict[str, bytes] = {}
    pawns: dict[str, Unit] = transient({})
    trail: list[Unit] = transient([])
    heat: float = transient(0.0)
    grid: list[list[list[int]]] = transient([])


@plugin.on_join
def log_in(ctx: Context, me: Player) -> None:
    """Makes `Player` the kind of user objects."""


class Colour(enum.StrEnum):
    RED = "red"


class FeatureLevel(enum.IntEnum):
    ONE = 1


def unit(number: int) -> Any:
    owner = Ref(ANN + number) if number % 3 == 1 else None
    return {"x": number / 2 if number % 2 else number, "hp": 1, "name": "red", "owner": owner, "path": [1]}


def units(count: int) -> dict[str, Any]:
    return {f"u{number}": unit(number) for number in range(count)}


FIRST_WATCHED = next(count for count in range(99) if len(msgpack.packb(units(count))) >= LARGE_MAP_BYTES)
THRESHOLDS = (FIRST_WATCHED, MAX_BLIND_COPIES, fields.LARGE, BLOCK_ENTRIES, LARGE_LIST_ITEMS)
SIZES = sorted({1, *(threshold + step for threshold in THRESHOLDS for step in (-1, 0, 1))})
MAPS, LISTS = ("units", "pawns"), ("queue", "trail")


class Table:
    """A player whose lists and maps have `size` entries, and transactions on it."""

    def __init__(self, size: int) -> None:
        self.stage = Stage(plugin)
        self.reports: list[Any] = []
        self.stage.store.transients_changed = lambda oid, entries: self.reports.append(entries)  # type: ignore[method-assign]
        transaction, player = self.begin()
        for name in MAPS:
            setattr(player, name, units(size))
        for name in LISTS:
            setattr(player, name, list(units(size).values()))
        transaction.finish()
        self.run(lambda player: [len(getattr(player, name)) for name in (*MAPS, *LISTS)])
        self.reports.clear()

    def begin(self) -> tuple[Transaction, Any]:
        transaction = Transaction(self.stage.store, self.stage.run.plugins.kinds, HERE)
        return transaction, transaction.get(ANN)

    def run(self, change: Callable[[Any], Any]) -> list[Any]:
        transaction, player = self.begin()
        try:
            change(player)
            return transaction.finish()
        except BaseException:
            transaction.roll_back()
            raise

    def state(self) -> str:
        """Shows types and key order."""
        return repr(self.stage.fields())


def random_change(value: Any, rng: random.Random, held: list[Any]) -> Any:
    """Change a list or map of units, and return the value to assign, if any."""
    keys = list(value) if isinstance(value, dict) else list(range(len(value)))
    key = rng.choice(keys) if keys else None
    match rng.randrange(11) if keys else 0:
        case 0 | 1:
            held.append(new := unit(rng.randrange(9)))
            if isinstance(value, dict):
                value[f"u{rng.randrange(2 * len(keys) + 2)}"] = new
            else:
                value.insert(rng.randint(0, len(keys)), new)
        case 2 | 3:
            held.append(value.pop(key))
        case 4:
            value[key]["x"] = rng.choice([1, 1.0, 2.5])
        case 5:
            held.append(value[key]["path"])
        case 6:
            value[key]["hp"] = value[key].pop("hp")
        case 7:
            value[key] = value[rng.choice(keys)]
        case 8:
            held.extend(value.values() if isinstance(value, dict) else value)
        case 9:
            held.append(value)
        case 10:
            held.append(dict(reversed(value.items())) if isinstance(value, dict) else value[::-1])
            return held[-1]
    return None


@pytest.mark.slow(after=10)
@pytest.mark.parametrize("size", SIZES)
def test_an_object_equals_a_plain_model_after_commits_and_rollbacks(size: int) -> None:
    table, rng = Table(size), random.Random(size)
    model = copied(table.stage.fields())
    for _ in range(25):
        transaction, player = table.begin()
        draft, held = copied(model), list[Any]()
        for name in rng.choices((*MAPS, *LISTS), k=3):
            seed = rng.random()
            if (assigned := random_change(getattr(player, name), random.Random(seed), held)) is not None:
                setattr(player, name, assigned)
            draft[name] = random_change(draft[name], random.Random(seed), []) or draft[name]
        ending = rng.choice(["commit", "commit", "raise", "refuse"])
        if ending == "commit":
            transaction.finish()
            model = copied(draft)
        else:
            if ending == "refuse":  # fails after all fields were compared
                player.gold += 1
                transaction.refuse_changes("read-only")
                with pytest.raises(ValueError, match="read-only"):
                    transaction.finish()
            transaction.roll_back()
        for value in held:
            value.clear()
        assert table.state() == repr(model)
        stored = {name: model[name] for name in ("gold", "units", "queue", "files")} | {"cs.name": "ann"}
        assert table.stage.store.image(ANN).data == msgpack.packb(stored)  # type: ignore[union-attr]


INVALID: list[dict[str, Any]] = [
    {"path": (1,)},
    {"path": {1}},
    {"name": "a\0"},
    {"name": "\ud800"},
    {"name": "\uffff"},
    {"hp": True},
    {"hp": 1.0},
    {"hp": 1 << 53},
    {"hp": 1 << 70},
    {"x": float("nan")},
    {"x": float("inf")},
    {"x": -(1 << 53)},
    {"owner": str(Ref(ANN))},
    {"marks": defaultdict(int)},
    {"marks": OrderedDict()},
    {"marks": {1: 1}},
    {"marks": {"a\x01": 1}},
    {"marks": {"k" * 257: 1}},
    {"unknown": 1},
]


def ordinary_error(annotation: Any, value: Any) -> str:
    """The error of the check in Python, or "" if the value is valid."""
    with patch.object(fields, "LARGE", sys.maxsize):
        try:
            field_type(annotation).check(value)
        except ValueError as error:
            return str(error)
    return ""


@pytest.mark.slow(after=3)
@pytest.mark.parametrize("size", [1, FIRST_WATCHED + 1, fields.LARGE + 1, LARGE_LIST_ITEMS])
@pytest.mark.parametrize("name", [*MAPS, *LISTS])
def test_an_invalid_value_is_refused_with_the_ordinary_message(name: str, size: int) -> None:
    table = Table(size)
    state, key = table.state(), "u0" if name in MAPS else 0
    changes: list[Callable[[Any], Any]] = [
        lambda value, m=members: value[key].update(m) for members in INVALID
    ]
    changes += [lambda value: value[key].pop("hp"), lambda value: value.__setitem__(key, None)]
    for bad_key in (1, "a\0", "k" * 257) if name in MAPS else ():
        changes.append(lambda value, bad_key=bad_key: value.__setitem__(bad_key, unit(0)))
    for change in changes:
        plain = copied(table.stage.fields()[name])
        change(plain)
        expected = ordinary_error(dict[str, Unit] if name in MAPS else list[Unit], plain)
        with pytest.raises(ValueError, match="kind player") as error:
            table.run(lambda player, change=change: change(getattr(player, name)))
        assert str(error.value) == f"kind player, field {name!r}: {expected}"
        assert table.state() == state


@pytest.mark.parametrize("size", [1, LARGE_LIST_ITEMS])
@pytest.mark.parametrize("name", [*MAPS, *LISTS])
def test_subclasses_and_numpy_scalars_become_plain(name: str, size: int) -> None:
    def stored(number: Any, text: Any, x: Any, ref: Any) -> str:
        def change(player: Any) -> None:
            value = getattr(player, name)
            value["u0" if name in MAPS else 0].update(path=[number], name=text, x=x, marks={ref: 1})
            if name in MAPS:
                value.update({ref: unit(1), "last": unit(2)})

        table = Table(size)
        table.run(change)
        return repr(table.stage.fields())

    expected = stored(1, Colour.RED.value, 0.5, str(Ref(ANN)))
    assert stored(FeatureLevel.ONE, Colour.RED, np.float32(0.5), Ref(ANN)) == expected


@pytest.mark.parametrize("count", [1, 200])
def test_a_bytearray_is_refused_although_it_is_packed_like_bytes(count: int) -> None:
    table = Table(1)
    table.run(lambda player: player.files.update({f"f{number}": b"data" for number in range(count)}))
    with pytest.raises(ValueError, match="'f0': must be bytes"):
        table.run(lambda player: player.files.update(f0=bytearray(b"data")))


class Options(TypedDict):
    a: int
    b: NotRequired[str]


SCALARS = st.sampled_from(
    [
        None,
        True,
        0,
        1,
        1.0,
        1 << 53,
        float("nan"),
        "a",
        "\n",
        "\x0b",
        "\x7f",
        "\ufffe",
        b"a",
        Ref(1),
        FeatureLevel.ONE,
    ]
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from("abc\0"), inner, max_size=2),
    max_leaves=3,
)
ITEM_TYPES: list[Any] = [
    int,
    float,
    bool,
    str,
    Ref,
    Options,
    list[int],
    dict[str, str],
    Literal[1, "a", None],
]
ITEM_TYPES += [int | str, float | bool, Ref | None, Ref | str, Options | list[str], Literal[1] | float]
CONTAINER_TYPES = [(field_type(list[item]), field_type(dict[str, item])) for item in ITEM_TYPES]


@pytest.mark.slow
@settings(max_examples=150)
@given(VALUES)
def test_a_schema_accepts_only_valid_values(value: Any) -> None:
    for list_type, map_type in CONTAINER_TYPES:
        for type_, container in ((list_type, [value]), (map_type, {"a": value})):
            if type_.fits_schema(container):
                type_.check(container)


def test_a_transient_ref_keeps_its_name_and_a_stored_one_loses_it() -> None:
    def assign(player: Any) -> None:
        player.pawns["u0"]["owner"] = player.units["u0"]["owner"] = Ref(ANN, "änn")

    for size in (1, 50):
        table = Table(size)
        table.run(assign)
        transaction, player = table.begin()
        player.pawns.clear()
        transaction.roll_back()
        assert [table.stage.fields()[name]["u0"]["owner"].named for name in MAPS] == ["", "änn"]


def test_a_small_value_that_was_only_read_is_not_copied() -> None:
    table, identities = Table(1), []
    table.run(lambda player: setattr(player, "grid", [[[1], [2]], [[3]]]))
    for _ in range(2):
        table.run(lambda player: identities.append(id(player.grid)))
    assert identities[0] == identities[1]


@pytest.mark.parametrize("depth", range(3))
def test_a_list_that_a_plugin_keeps_after_reading_is_detached_from_the_object(depth: int) -> None:
    table, held = Table(1), []
    table.run(lambda player: setattr(player, "grid", [[[1], [2]], [[3]]]))
    table.run(lambda player: held.append((player.grid, player.grid[1], player.grid[1][0])[depth]))
    held[0].clear()
    assert table.stage.fields()["grid"] == [[[1], [2]], [[3]]]


def test_only_changed_fields_and_entries_are_reported() -> None:
    def change(player: Any) -> None:
        for pawn in player.pawns.values():
            pawn["hp"] = 1
        player.pawns["u1"]["hp"] = 2
        player.pawns["new"] = player.pawns.pop("u2")
        player.pawns.pop("absent", None)
        player.heat = float(len(player.trail) * 0)

    small, large = Table(3), Table(50)
    small.run(change)
    large.run(change)
    assert small.reports == [{"pawns": None}] and large.reports == [{"pawns": {"u1", "u2", "new"}}]
    large.run(lambda player: setattr(player, "gold", player.pawns["u1"]["hp"]))
    assert len(large.reports) == 1


@pytest.mark.parametrize("size", [2, LARGE_LIST_ITEMS])
def test_reading_is_not_a_stored_change(size: int) -> None:
    table = Table(size)
    for change in (
        lambda player: player.units["u1"]["path"].append(2),
        lambda player: player.units.update(u0=player.units.pop("u0")),
        lambda player: player.queue[-1].update(hp=1.0),
        lambda player: player.queue.append(unit(0)),
        lambda player: setattr(player, "files", {"a": b""}),
        lambda player: setattr(player, "gold", 1),
    ):
        transaction, player = table.begin()
        player.pawns["u0"]["hp"] = player.units["u1"]["hp"] + player.queue[0]["hp"]
        assert not transaction.has_stored_changes()
        change(player)
        assert transaction.has_stored_changes()
        transaction.roll_back()


def test_a_rollback_returns_to_transient_fields_that_a_snapshot_has_restored() -> None:
    table = Table(2)
    table.stage.store.restore_transients(ANN, {"pawns": units(1)})
    transaction, player = table.begin()
    player.pawns.clear()
    transaction.roll_back()
    assert table.stage.fields()["pawns"] == units(1)


def transaction_calls(table: Table, change: Callable[[Any], Any]) -> int:
    """The number of Python calls in a transaction, apart from those that pack and unpack each Ref."""
    return count_calls(partial(table.run, change), ignored=("exact_form.py", "__init__.py"))


@pytest.mark.slow(after=12)
@pytest.mark.parametrize("size", [*SIZES, 1_000])
def test_the_number_of_calls_does_not_grow_with_a_map(size: int) -> None:
    table = Table(size)
    assert isinstance(table.stage.fields()["pawns"], WatchedMap) == (size >= FIRST_WATCHED)
    assert transaction_calls(table, lambda player: player.units["u0"]["hp"]) <= 25
    assert transaction_calls(table, lambda player: player.pawns["u0"].update(hp=2)) <= 35
    assert (
        transaction_calls(table, lambda player: [pawn.update(hp=3) for pawn in player.pawns.values()]) <= 45
    )
