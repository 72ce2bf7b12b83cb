"""Large objects are stored in parts, with the same effect as if they were packed as a whole."""

from __future__ import annotations

import copy
import json
import pickle
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, TypedDict
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from connserver import Context, Object, Plugin, Ref, Refused, transient
from connserver.plugin import shared
from connserver.protocol.objects import copied
from connserver.protocol.shared_changes import apply
from partition.kernel.handlers import policies
from partition.kernel.handlers.invocation import Invocation
from partition.objects.shared_change import SharedChange, combined, shared_state
from partition.objects.tracking import large_lists, large_maps, small_values, stored_entries, storing
from partition.objects.tracking.large_lists import BLOCK_ITEMS
from partition.objects.tracking.small_values import LARGE_LIST_ITEMS
from partition.objects.tracking.watched_maps import WatchedMap
from tests.support.tracing import tracing
from tests.support.values import exactly
from tests.unit.partition.stages import ANN, Stage, caller

FOLDER = str(Path(storing.__file__).parent)

plugin = Plugin("stage", version="1")
acts: dict[str, Any] = {}


class Unit(TypedDict):
    owner: Ref[Object]
    name: str
    tags: list[str]
    data: bytes


@plugin.kind("player")
class Player(Object):
    numbers: list[int] = shared([])
    board: list[dict[str, int]] = shared([])
    units: list[Unit] = []
    places: dict[str, list[int]] = shared({})
    people: dict[str, Unit] = shared({})
    points: dict[str, int] = shared({})
    anything: list[Any] = []
    free: Any = None
    pawns: dict[str, Unit] = transient({})
    scores: dict[str, int] = transient({})
    gold: int = shared(0)


@plugin.kind("claim", unique=["nick"])
class Claim(Object):
    nick: str


@plugin.method("stage.do")
def do(ctx: Context, me: Player) -> Any:
    return acts["now"](ctx, me)


@contextmanager
def limits(large: int, block: int, size: int) -> Iterator[None]:
    """Lists are large from `large` items on, maps from 8 times as many bytes, objects from `size` bytes."""
    with ExitStack() as stack:
        for module, name, value in (
            (small_values, "LARGE_LIST_ITEMS", large),
            (small_values, "LARGE_MAP_BYTES", 8 * large),
            (storing, "JOINED_BYTES", size),
            (large_lists, "BLOCK_ITEMS", block),
            (large_maps, "MAX_BLIND_COPIES", block),
            (stored_entries, "BLOCK_ENTRIES", block),
        ):
            stack.enter_context(patch.object(module, name, value))
        yield


def whole() -> AbstractContextManager[None]:
    """The reference behavior: every object is packed as a whole, and has plain maps."""
    return limits(10**9, 1, 10**9)


MAPS = ("places", "people", "points", "pawns", "scores")
FIELDS = ("numbers", "board", "units", "anything", *MAPS)
MAKERS: dict[str, Any] = {
    "numbers": lambda n: n,
    "board": lambda n: {"x": n, "hp": 1},
    "units": lambda n: {"owner": Ref(ANN + n), "name": str(Ref(ANN + n)), "tags": ["a"], "data": b"x"},
    "places": lambda n: [n, 1],
    "anything": lambda n: [1, {"a": [n]}, True, None],
    "points": lambda n: n,
}
MAKERS |= {"people": MAKERS["units"], "pawns": MAKERS["units"], "scores": MAKERS["points"]}


def name_of(number: int) -> str:
    return f"n{number}"


def insert(value: Any, at: int, entry: Any) -> None:
    """In a map, which has no positions, the entry is added or replaces the one with its key."""
    if isinstance(value, dict):
        value[name_of(at)] = entry
    else:
        value.insert(at, entry)


def remove(value: Any, at: int) -> Any:
    if not value:
        return None
    at %= len(value)
    return value.pop(list(value)[at] if isinstance(value, dict) else at)


def entry_of(value: Any, at: int) -> Any:
    if not value:
        return None
    at %= len(value)
    return list(value.values())[at] if isinstance(value, dict) else value[at]


def spoil(entry: Any, number: int) -> None:
    """Change something inside an entry, in a way that its type allows."""
    if isinstance(entry, list) and entry and isinstance(entry[-1], int | None):
        entry.append(number)
    elif isinstance(entry, dict):
        if "hp" in entry:
            entry["hp"] += number
        else:
            entry["tags"].append("b" * number)


def retype(entry: Any, number: int) -> None:
    """Replace what is inside by something of another type that is packed in the same way, or equal."""
    if isinstance(entry, list):
        entry[0] = [float(entry[0]), True, entry[0]][number % 3]
    elif isinstance(entry, dict) and "hp" in entry:
        entry["hp"] = float(entry["hp"]) if number % 2 else True
    elif isinstance(entry, dict):
        change = [
            {"owner": str(entry["owner"])},
            {"tags": tuple(entry["tags"])},
            {"data": bytearray(entry["data"])},
            {"name": Ref(entry["owner"])},
        ][number % 4]
        entry.update(change)


def step_on(me: Player, field: str, what: str, number: int, at: int, retained: list[Any]) -> None:
    value = getattr(me, field)
    fresh = MAKERS[field](number)
    match what:
        case "insert":
            insert(value, at, fresh)
        case "insert kept":
            insert(value, at, fresh)
            retained.append(fresh)
        case "remove":
            remove(value, at)
        case "fill":
            for more in range(10):
                insert(value, len(value), MAKERS[field](more))
        case "spoil":
            spoil(entry_of(value, at), number)
        case "keep":
            retained.append(entry_of(value, at))
        case "keep all":
            retained.append(value)
        case "keep inner" if isinstance(entry := entry_of(value, at), dict) and "tags" in entry:
            retained.append(entry["tags"])
        case "replace inner" if isinstance(entry := entry_of(value, at), dict) and "tags" in entry:
            entry["tags"] = copied(entry["tags"])
            retained.append(entry["tags"])
        case "retype":
            retype(entry_of(value, at), number)
        case "assign equal":
            setattr(me, field, copied(value))
        case "filter" if isinstance(value, list):
            setattr(me, field, [one for position, one in enumerate(value) if position != at])
        case "twice" if isinstance(value, list) and value:
            value[at % len(value)] = value[0]
        case "reverse" if isinstance(value, list):
            value.reverse()
        case "other field":
            me.gold += number
        case "move":
            me.free = {"a": value, "b": [entry_of(value, at)]}


MAP_STEPS: dict[str, Callable[[dict[str, Any], str, Any, list[Any]], Any]] = {
    "set": lambda value, name, fresh, retained: value.__setitem__(name, fresh),
    "delete": lambda value, name, fresh, retained: value.__delitem__(name) if name in value else None,
    "add again": lambda value, name, fresh, retained: value.__setitem__(name, value.pop(name, fresh)),
    "pop item": lambda value, name, fresh, retained: value.popitem() if value else None,
    "set default": lambda value, name, fresh, retained: retained.append(value.setdefault(name, fresh)),
    "get": lambda value, name, fresh, retained: retained.append(value.get(name)),
    "update": lambda value, name, fresh, retained: value.update({name: fresh}, more=fresh),
    "update with pairs": lambda value, name, fresh, retained: value.update([(name, fresh)]),
    "clear": lambda value, name, fresh, retained: value.clear(),
    "merge": lambda value, name, fresh, retained: retained.extend((value | {name: fresh}).values()),
    "merge into another": lambda value, name, fresh, retained: retained.extend(
        ({name: fresh} | value).values()
    ),
    "spread": lambda value, name, fresh, retained: retained.extend({**value}.values()),
    "arguments": lambda value, name, fresh, retained: retained.extend(dict(**value).values()),
    "copy": lambda value, name, fresh, retained: retained.extend(value.copy().values()),
    "shallow copy": lambda value, name, fresh, retained: retained.extend(copy.copy(value).values()),
    "deep copy": lambda value, name, fresh, retained: retained.append(copy.deepcopy(value)),
    "pickle": lambda value, name, fresh, retained: retained.append(pickle.loads(pickle.dumps(value))),
    "items": lambda value, name, fresh, retained: retained.extend(
        one for _, one in sorted(value.items(), key=str)
    ),
    "values": lambda value, name, fresh, retained: retained.append(next(reversed(value.values()), None)),
    "keep view": lambda value, name, fresh, retained: retained.append(value.values()),
    "spoil all": lambda value, name, fresh, retained: [spoil(one, 1) for one in value.values()],
    "nothing": lambda value, name, fresh, retained: (len(value), name in value, sorted(value), repr(value)),
}


def step_on_map(me: Player, field: str, what: str, number: int, at: int, retained: list[Any]) -> None:
    value = getattr(me, field)
    if what == "merge in place":
        value |= {name_of(at): MAKERS[field](number)}
        setattr(me, field, value)
    elif what == "match":
        match value:
            case {"n1": actual, **others}:
                retained += [actual, *others.values()]
    else:
        MAP_STEPS[what](value, name_of(at), MAKERS[field](number), retained)


STEPS = st.tuples(
    st.sampled_from(FIELDS),
    st.sampled_from(
        (
            "insert",
            "insert kept",
            "remove",
            "fill",
            "spoil",
            "keep",
            "keep all",
            "keep inner",
            "replace inner",
            "retype",
            "assign equal",
            "filter",
            "twice",
            "reverse",
            "other field",
            "move",
        )
    ),
    st.integers(0, 5),
    st.integers(0, 30),
) | st.tuples(
    st.sampled_from(MAPS),
    st.sampled_from((*MAP_STEPS, "merge in place", "match")),
    st.integers(0, 5),
    st.integers(0, 12),
)
CALLS = st.lists(st.tuples(st.lists(STEPS, max_size=3), st.sampled_from(["", "", "", "raise", "clash"])))


class Run:
    """A stage, and what its plugin has kept of the values in the object."""

    def __init__(self) -> None:
        self.stage = Stage(plugin)
        self.retained: list[Any] = []
        self.changes: list[SharedChange] = []
        """The latest changes, which can be combined into one difference for clients."""
        acts["now"] = lambda ctx, me: ctx.objects.create(Claim, nick="taken") and None
        self.stage.ok("stage.do")
        for field in FIELDS:
            self.play([(field, "fill", 0, 0)], "")

    def play(self, steps: list[Any], end: str) -> Any:
        def act(ctx: Context, me: Player) -> None:
            for field, what, number, at in steps:
                step = step_on_map if what in (*MAP_STEPS, "merge in place", "match") else step_on
                step(me, field, what, number, at, self.retained)
            if end == "clash":
                ctx.objects.create(Claim, nick="taken")
            elif end == "raise":
                raise Refused("no")

        acts["now"] = act
        outcome = self.stage.call("stage.do")
        error = outcome.error and (outcome.error.error, self.stage.incidents[-1:])
        for number, one in enumerate(self.retained):  # between two callbacks, or in one for another object
            if isinstance(one, list):
                one.append(number)
            elif isinstance(one, dict):
                one["later"] = number
        self.stage.store.check_invariants()
        self.check_shared()
        return outcome.images, error and error[0], repr(self.stage.fields())

    def check_shared(self) -> None:
        """The differences for clients are those between the whole images."""
        kind = self.stage.run.plugins.kinds.by_name["player"]
        changes, self.stage.store.shared_changes = self.stage.store.shared_changes, []
        for change in changes:
            actual = change.difference(kind)
            expected = SharedChange(change.image, change.former).difference(kind)
            assert exactly(actual.get("set")) == exactly(expected.get("set"))
            assert sorted(actual.get("gone", [])) == sorted(expected.get("gone", []))
            state = shared_state(kind, change.former)
            apply(state, actual)  # the same item can be inserted before or after an equal one
            assert exactly(state) == exactly(shared_state(kind, change.image))
        self.changes += changes
        if changes:
            state = shared_state(kind, self.changes[0].former)
            apply(state, combined(self.changes).difference(kind))
            assert exactly(state) == exactly(shared_state(kind, changes[-1].image))
        if len(self.changes) > 3:
            self.changes = []


@pytest.mark.slow
@settings(max_examples=40)
@given(CALLS, st.sampled_from([4, 4, 6, 11, 13, 70]))
def test_storing_in_blocks_gives_the_same_results_as_packing_whole(calls: list[Any], large: int) -> None:
    """With the higher limits, lists and maps become large during the calls."""
    with whole():
        plain = Run()
    with limits(large, 3, 0):
        in_blocks = Run()
    for steps, end in calls:
        with whole():
            expected = plain.play(steps, end)
        with limits(large, 3, 0):
            assert in_blocks.play(steps, end) == expected


def test_several_changes_of_maps_make_one_difference() -> None:
    rng = random.Random(1)
    with limits(4, 3, 0):
        run = Run()
        run.play([(field, "set", 1, at) for field in ("points", "places") for at in range(60)], "")
        for _ in range(60):
            what = rng.choice(["set", "delete", "spoil", "other field"])
            run.play([(rng.choice(["points", "places"]), what, rng.randrange(6), rng.randrange(60))], "")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("field", FIELDS)
def test_an_equal_value_of_another_type_is_noticed(field: str) -> None:
    for number in range(4):
        with whole():
            expected = Run().play([(field, "retype", number, 4)], "")
        with limits(4, 3, 0):
            in_blocks = Run()
            in_blocks.play([(field, "spoil", 1, 1)], "")  # so that the blocks are known
            assert (
                in_blocks.play([(field, "spoil", -1, 1), (field, "retype", number, 4)], "")[1] == expected[1]
            )


class World:
    """A stage with a player that has large fields."""

    def __init__(self, entries: int) -> None:
        self.stage = Stage(plugin)
        self.call(lambda me: me.board.extend({"x": number} for number in range(entries)))
        self.call(lambda me: me.places.update({name_of(number): [number] for number in range(entries)}))
        self.call(lambda me: len(me.board) + len(me.places))

    def call(self, act: Callable[[Player], Any]) -> None:
        acts["now"] = lambda ctx, me: act(me) and None
        self.stage.ok("stage.do")

    def ids(self, field: str) -> set[int]:
        value = self.stage.fields()[field]
        return set(map(id, dict.values(value) if isinstance(value, dict) else value))


@pytest.mark.slow
def test_only_changed_blocks_of_a_list_are_copied() -> None:
    """This also holds after insertions and removals, and while a list grows."""
    world = World(20 * LARGE_LIST_ITEMS)
    for change in (
        lambda me: me.board[5_000].update(x=0),
        lambda me: me.board.insert(3_000, {"x": 1}),
        lambda me: me.board.pop(0),
        lambda me: me.board.append({"x": 7}),
        lambda me: (me.board[1].update(x=5), me.board[-1].update(x=6)),
    ):
        before = world.stage.fields()["board"].copy()
        known = set(map(id, before))
        del before[:]
        world.call(change)
        assert len(world.ids("board") - known) <= 4 * BLOCK_ITEMS


@pytest.mark.slow
def test_only_used_entries_of_a_map_are_copied() -> None:
    world = World(5_000)
    for change, count in (
        (lambda me: me.places["n7"].append(0), 1),
        (lambda me: me.places.get("n8"), 1),
        (lambda me: me.places.update(new=[1], n9=[2]), 2),
        (lambda me: me.places.pop("n10"), 0),
        (lambda me: "n11" in me.places and len(me.places), 0),
        (lambda me: sorted(me.places), 0),
    ):
        before = world.ids("places")
        world.call(change)
        assert len(world.ids("places") - before) <= count


@pytest.mark.parametrize("field", ["people", "pawns"])
def test_entries_of_a_large_map_keep_their_order(field: str) -> None:
    def change(value: dict[str, Any]) -> None:
        for number in (3, 1, 2):
            value[f"new{number}"] = MAKERS[field](number)
        value["n3"] = value.pop("n3")
        del value["n5"]

    def fail(me: Player) -> None:
        change(getattr(me, field))
        raise Refused("no")

    def entries() -> list[Any]:
        return list(dict.items(copied(world.stage.fields()[field])))

    world = World(0)
    plain = {name_of(number): MAKERS[field](number) for number in range(500)}
    world.call(lambda me: getattr(me, field).update(copied(plain)))
    world.call(lambda me: len(getattr(me, field)))
    acts["now"] = lambda ctx, me: fail(me)
    assert world.stage.call("stage.do").error is not None and entries() == list(plain.items())
    change(plain)
    world.call(lambda me: change(getattr(me, field)))
    assert entries() == list(plain.items())
    acts["now"] = lambda ctx, me: getattr(me, field).update([getattr(me, field).popitem()])
    assert not world.stage.ok("stage.do").images, "the last entry is the same again"


@pytest.mark.parametrize("reorder", [False, True])
def test_a_large_map_that_a_plugin_keeps_is_copied(reorder: bool) -> None:
    retained: list[dict[str, list[int]]] = []

    def keep(me: Player) -> None:
        retained.append(me.places)
        if reorder:
            me.places["n1"] = me.places.pop("n1")

    world = World(500)
    world.call(keep)
    retained[0]["n2"].append(9)
    retained[0]["later"] = [1]
    places = world.stage.fields()["places"]
    assert places["n2"] == [2] and "later" not in places


def test_a_plugin_gets_ordinary_maps() -> None:
    def look(me: Player) -> None:
        value = me.points
        assert isinstance(value, WatchedMap)
        plain = {name_of(number): number for number in range(500)}
        assert value == plain and plain == value and repr(value) == repr(plain)
        assert json.dumps(value) == json.dumps(plain)
        copies = (value.copy(), value | {}, {} | value, {**value}, dict(value), copy.copy(value))
        copies += (copy.deepcopy(value), pickle.loads(pickle.dumps(value)), value.fromkeys(["a"]))
        assert {type(one) for one in copies} == {dict}
        with pytest.raises(KeyError, match="popitem"):
            type(value)().popitem()
        with pytest.raises(KeyError):
            value.pop("nobody")
        with pytest.raises(TypeError):
            value["a", []] = 1

    world = World(0)
    world.call(lambda me: me.points.update({name_of(number): number for number in range(500)}))
    world.call(lambda me: me.board.extend({"x": number} for number in range(10)))
    world.call(lambda me: me.points.get("n1"))
    world.call(look)
    assert not world.stage.store.shared_changes[-1].image.data.count(b"nobody")  # type: ignore[union-attr]


def test_an_invalid_item_is_reported_with_its_index_in_the_whole_list() -> None:
    world = World(0)
    world.call(lambda me: me.numbers.extend(range(2 * LARGE_LIST_ITEMS)))
    world.call(lambda me: len(me.numbers))
    acts["now"] = lambda ctx, me: me.numbers.append("x")
    assert world.stage.call("stage.do").error
    assert f"field 'numbers': item {2 * LARGE_LIST_ITEMS}: must be an integer" in world.stage.incidents[-1]


def test_a_callback_that_runs_out_of_memory_changes_nothing() -> None:
    """An allocation fails at every eleventh executed line of the code that stores the changes."""

    def change(me: Player) -> None:
        me.places["n3"].append(1)
        me.places["new"] = [1]
        del me.people["n4"]
        me.points["n5"] += 1
        me.pawns["n6"]["tags"].append("b")
        me.pawns.pop("n7")
        me.board[8]["x"] += 1
        me.gold += 1

    def fail_at(line: int) -> Callable[..., Any]:
        left = [line]

        def trace(frame: FrameType, event: str, argument: object) -> Any:
            if not frame.f_code.co_filename.startswith(FOLDER):
                return None
            if frame.f_code.co_name == "roll_back" or (event == "line" and left[0] < 0):
                return None
            if event == "line":
                left[0] -= 1
                if left[0] < 0:
                    raise MemoryError
            return trace

        return trace

    with limits(4, 3, 0):
        run = Run()
        run.play([("places", "spoil", 1, 1)], "")
        for line in range(0, 10_000, 11):
            before = repr(run.stage.fields()), run.stage.store.image(ANN)
            acts["now"] = lambda ctx, me, line=line: change(me) or sys.settrace(fail_at(line))
            try:
                with tracing(None):  # the handler starts the trace
                    outcome = run.stage.run.attempt(
                        Invocation(
                            policies.USER_METHOD, run.stage.run.plugins.methods["stage.do"], ANN, caller(), {}
                        ),
                        1.0,
                    )
            except MemoryError:
                break  # the store has changed in part: the process ends
            run.stage.store.check_invariants()
            assert outcome.error is not None, line
            assert (repr(run.stage.fields()), run.stage.store.image(ANN)) == before, line
        assert line > 200
