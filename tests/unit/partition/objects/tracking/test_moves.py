"""Invisible members follow their records through random handlers, and only the used items are converted."""

from copy import deepcopy
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, NotRequired, TypedDict
from unittest.mock import patch

import msgpack
import pytest

from connserver import Context, Object, Plugin, Refused, shared
from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld
from partition.objects.tracking import invisible_items
from tests.support.tracing import count_calls
from tests.unit.partition.stages import Stage, begin, commit

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


class Charged(TypedDict):
    name: str
    count: int
    charge: NotRequired[int]


class Row(TypedDict):
    name: str
    count: int


@dataclass
class Item:
    name: str
    count: int


@dataclass(slots=True)
class Slotted:
    name: str
    count: int


def boxed(record):
    return dict[str, TypedDict("Box", {"content": record})]


SHAPES = {
    "map": (lambda record: dict[str, record], lambda records: {f"k{n}": r for n, r in enumerate(records)}),
    "numbers": (lambda record: dict[int, record], lambda records: dict(enumerate(records))),
    "list": (lambda record: list[record], list),
    "lists": (
        lambda record: dict[str, list[record]],
        lambda records: {f"k{n}": records[n::3] for n in range(3)},
    ),
    "maps": (
        lambda record: dict[str, dict[str, record]],
        lambda records: {f"k{n}": {f"k{m}": r for m, r in enumerate(records[n::2])} for n in range(2)},
    ),
    "crates": (
        lambda record: list[TypedDict("Crate", {"records": list[record]})],
        lambda records: [{"records": records[n::3]} for n in range(3 if records else 0)],
    ),
    "boxes": (boxed, lambda records: {f"k{n}": {"content": r} for n, r in enumerate(records)}),
}
FIELDS = ("first", "second")


def game(shape, record, handlers=(), loot=Any):
    plugin, annotation = Plugin("game", "1"), SHAPES[shape][0](record)
    empty = SHAPES[shape][1]([])

    @plugin.kind("player", user=True)
    class Player(Object):
        first: annotation = shared(empty)
        second: annotation = shared(empty)
        notes: loot = shared([])

    @plugin.kind("chest")
    class Chest(Object):
        items: list[record] = []

    @plugin.method("game.run")
    def run(ctx: Context, me: Player, other: Player) -> Any:
        return handlers[-1](SimpleNamespace(ctx=ctx, me=me, other=other, chest=Chest))

    return plugin


def charged(size):
    """Two thirds have the member, and many of those differ only in it."""
    return [
        {"name": "ring", "count": 0, "charge": n} if n % 3 else {"name": f"plain {n}", "count": 0}
        for n in range(size)
    ]


def places(value, path=()):
    """Yield the path of each record of a model, with the lengths of its lists, and the record."""
    if isinstance(value, list):
        for index, child in enumerate(value):
            yield from places(child, (*path, (index, len(value))))
    elif "name" in value:
        yield path, value
    else:
        for key, child in value.items():
            yield from places(child, (*path, key))


def slot(players, place):
    """Return the container and the key of a place, without touching other entries."""
    player, name, *steps = place
    container = getattr(players[player], name)
    *parents, last = (step[0] if isinstance(step, tuple) else step for step in steps)
    for key in parents:
        container = container[key]
    return container, last


def add(container, key, record, serial):
    if isinstance(container, list):
        container.insert(key, record)
    elif key == "content":
        container[key] = record
    else:
        container[serial if isinstance(key, int) else f"k{serial}"] = record


def act(players, build, action, source, target, serial):
    """Do one thing to the model or to the real objects. `build` makes a record."""
    container, key = slot(players, source)
    owner, name = players[source[0]], source[1]
    can_shrink = len(container) > 2
    if action == "change":
        record = container[key]
        if isinstance(record, dict):
            record["count"] += 1
        else:
            record.count += 1
    elif action == "swap":
        other, other_key = slot(players, target)
        container[key], other[other_key] = other[other_key], container[key]
    elif action == "move" and can_shrink:
        add(*slot(players, target), container.pop(key), serial)
    elif action == "duplicate":
        add(*slot(players, target), container[key], serial)
    elif action == "delete" and can_shrink:
        del container[key]
    elif action == "add":
        add(container, key, build(name=f"new {serial}", count=0), serial)
    elif action == "replace":
        container[key] = build(name=f"new {serial}", count=0)
    elif action == "copy":
        record = container[key]
        if build is not dict:  # in the model, the copy is the same record
            container[key] = deepcopy(record) if serial % 2 or build is Row else replace(record)
    elif action == "scan" and isinstance(container, dict):
        assert all(container.values())
    elif action == "rebuild":
        value = getattr(owner, name)
        setattr(owner, name, value[::-1] if isinstance(value, list) else dict(value.items()))
    elif action == "exchange":
        other = players[target[0]]
        owner.first, other.second = other.second, owner.first


ACTIONS = [
    "change",
    "swap",
    "move",
    "duplicate",
    "delete",
    "add",
    "replace",
    "copy",
    "scan",
    "rebuild",
    "exchange",
]


def all_places(models):
    return {
        (number, name, *path): record
        for number, model in enumerate(models)
        for name in FIELDS
        for path, record in places(getattr(model, name))
    }


def play(originals, r, step):
    """Return a few actions, and the models after them. A record's "charge" is part of the model's record."""
    models = [
        SimpleNamespace(**msgpack.unpackb(msgpack.packb(vars(each)), strict_map_key=False))
        for each in originals
    ]
    before, actions = all_places(models), []
    for number in range(r.choice([1, 1, 2, 4])):
        now = all_places(models)
        source, target = r.choices(list(now), k=2)
        action = r.choice(ACTIONS)
        if action == "copy" and sum(record is now[source] for record in now.values()) > 1:
            continue  # the model could not tell the copy from the other reference
        if action != "duplicate" or "charge" in now[source]:  # an equal record could inherit a lost member
            actions.append((action, source, target, 1_000 + 10 * step + number))
            act(models, dict, *actions[-1])
    now = all_places(models)
    present = set(map(id, now.values()))
    for place, record in before.items():
        has_left = "charge" in record and id(record) not in present
        if has_left and place in now and "charge" not in now[place]:
            if now[place]["name"] not in {f"new {action[-1]}" for action in actions}:
                return play(originals, r, step)  # whether an older record inherits the member is not defined
            container, key = slot(models, place)
            container[key] = container[key] | {"charge": record["charge"]}
    return actions, models


def stored(world, target):
    oid = int(getattr(target, "oid", target), 16)
    return msgpack.unpackb(world._cluster.store(oid).image(oid).data)


def without_charge(value):
    if isinstance(value, list):
        return list(map(without_charge, value))
    if isinstance(value, dict):
        return {key: without_charge(child) for key, child in value.items() if key != "charge"}
    return value


def rolled_back(shape, record, handlers, size=12, groups=1, **options):
    """Return a world whose first player has records with a member that `record` lacks, and both players."""
    world = TestWorld([game(shape, Charged, **options)], groups)
    ann = world.login("ann")
    bob = world.login("bob", **({"apart_from": ann} if groups > 1 else {}))
    build = SHAPES[shape][1]
    uncharged = [{"name": f"other {n}", "count": 0} for n in range(3 * size)]
    models = [
        SimpleNamespace(first=build(charged(size)), second=build(uncharged[0::3])),
        SimpleNamespace(first=build(uncharged[1::3]), second=build(uncharged[2::3])),
    ]
    for player, model in zip((ann, bob), models, strict=True):
        world.put(player, **vars(model))
    world.use([game(shape, record, handlers, **options)], allow_harm=True)
    return world, (ann, bob), models


@pytest.mark.usefixtures("low_thresholds")
@pytest.mark.parametrize(
    ("seed", "steps"), [(0, 25), *(pytest.param(n, 150, marks=pytest.mark.slow) for n in (1, 2))]
)
@pytest.mark.parametrize("record", [Row, Item, pytest.param(Slotted, marks=pytest.mark.slow)])
@pytest.mark.parametrize("shape", SHAPES)
def test_members_follow_their_records_through_refusals_loans_and_restarts(shape, record, seed, steps):
    handlers, r = [], Random(f"{shape} {record.__name__} {seed}")
    world, players, models = rolled_back(shape, record, handlers, groups=1 + seed % 2)

    def handler(actions, caller, fails, run):
        objects = (run.other, run.me) if caller else (run.me, run.other)
        for action in actions:
            act(objects, record, *action)
        if fails:
            raise Refused("no")

    for step in range(steps):
        actions, changed = play(models, r, step)
        caller, fails = r.randrange(2), r.random() < 0.2
        handlers.append(partial(handler, actions, caller, fails))
        reply = players[caller].call("game.run", other=players[1 - caller])
        assert not world.incidents and (reply["status"] != 0) == fails
        models = models if fails else changed
        if step % 40 == 20:
            world.restart(1)
        world.advance(0.1)
        for player, model in zip(players, models, strict=True):
            expected = to_plain(vars(model))
            for name in FIELDS:
                assert dict(places(stored(world, player)[name])) == dict(places(expected[name])), (
                    step,
                    actions,
                )
            assert player.shared() == without_charge(expected) | {"notes": []}
    world.check()


@pytest.mark.parametrize("record", [Row, Item])
@pytest.mark.parametrize("opens", [False, True])
def test_a_new_object_gets_the_members_of_its_initial_records(record, opens):
    def store_away(run):
        chest = run.ctx.objects.create(run.chest, items=[run.me.first.pop(1), run.me.first.pop(1)])
        if opens:
            chest.items.reverse()
        return chest.ref

    world, (ann, bob), _ = rolled_back("list", record, [store_away])
    chest = ann.call("game.run", other=bob)["result"]
    assert [each["charge"] for each in stored(world, chest)["items"]] == ([2, 1] if opens else [1, 2])
    world.check()


@pytest.mark.parametrize("size", [3, 600])
def test_a_member_becomes_visible_in_a_field_that_declares_it(size):
    handlers = [lambda run: run.me.notes.append(run.me.first.pop(1))]
    world, (ann, bob), _ = rolled_back("list", Row, handlers, loot=list[Charged])
    world.put(ann, notes=charged(size))
    ann.call("game.run", other=bob)
    handlers.append(lambda run: [run.me.notes[-1]])
    ring = {"name": "ring", "count": 0, "charge": 1}
    assert ann.call("game.run", other=bob)["result"] == [ring] == ann.shared()["notes"][-1:]
    assert stored(world, ann)["notes"] == [*charged(size), ring]
    world.check()


@pytest.mark.parametrize("record", [Row, Item])
def test_a_whole_field_takes_its_members_along(record):
    def share(run):
        run.me.second = run.me.first

    world, (ann, bob), models = rolled_back("map", record, [share], size=60)
    ann.call("game.run", other=bob)
    assert stored(world, ann)["second"] == stored(world, ann)["first"] == models[0].first


@pytest.mark.parametrize("record", [Row, Item])
def test_an_inner_list_takes_its_members_along(record):
    def share(run):
        run.me.second["k0"] = run.me.first["k1"]

    world, (ann, bob), models = rolled_back("lists", record, [share], size=60)
    ann.call("game.run", other=bob)
    assert stored(world, ann)["second"]["k0"] == models[0].first["k1"]


@pytest.mark.parametrize("record", [Row, Item])
@pytest.mark.parametrize("shape", ["map", "boxes"])
def test_records_that_look_alike_change_places_during_a_scan(shape, record):
    def swap(run):
        boxes = dict(run.me.first.items())
        if shape == "map":
            run.me.first["k1"], run.me.first["k2"] = boxes["k2"], boxes["k1"]
        else:
            boxes["k1"]["content"], boxes["k2"]["content"] = boxes["k2"]["content"], boxes["k1"]["content"]

    world, (ann, bob), _ = rolled_back(shape, record, [swap], size=60)
    ann.call("game.run", other=bob)
    assert [each.get("charge") for _, each in places(stored(world, ann)["first"])][:3] == [None, 2, 1]


@pytest.mark.parametrize("record", [Row, Item])
def test_a_swap_between_players_copies_no_member(record):
    def swap(run):
        run.me.first["k1"], run.other.first["k1"] = run.other.first["k1"], run.me.first["k1"]

    world, (ann, bob), _ = rolled_back("map", record, [swap])
    ann.call("game.run", other=bob)
    assert [stored(world, each)["first"]["k1"].get("charge") for each in (ann, bob)] == [None, 1]


@pytest.mark.parametrize("copy", [deepcopy, replace, lambda record: replace(replace(record))])
def test_copies_keep_their_members_in_another_order_and_in_a_new_object(copy):
    def rearrange(run):
        run.me.first = [copy(record) for record in reversed(run.me.first)]
        return run.ctx.objects.create(run.chest, items=[copy(run.me.first.pop(0))]).ref

    world, (ann, bob), models = rolled_back("list", Item, [rearrange])
    chest = ann.call("game.run", other=bob)["result"]
    assert stored(world, chest)["items"] + stored(world, ann)["first"] == models[0].first[::-1]


def test_a_record_passes_through_an_object_that_the_handler_deletes_again():
    def pass_on(run):
        chest = run.ctx.objects.create(run.chest, items=[run.me.first.pop(1)])
        run.me.second.append(chest.items.pop())
        run.ctx.objects.delete(chest)

    world, (ann, bob), _ = rolled_back("list", Item, [pass_on])
    ann.call("game.run", other=bob)
    assert stored(world, ann)["second"][-1]["charge"] == 1


def test_a_value_of_any_type_gets_no_members():
    def upgrade(run):
        run.me.notes.append({"gift": run.me.first[1]})
        run.me.first[1] = {**run.me.first[1], "count": 1}

    world, (ann, bob), _ = rolled_back("list", Row, [upgrade])
    ann.call("game.run", other=bob)
    assert stored(world, ann)["first"][1] == {"name": "ring", "count": 1, "charge": 1}
    assert ann.shared()["notes"] == stored(world, ann)["notes"] == [{"gift": {"name": "ring", "count": 0}}]
    world.check()


def test_a_new_entry_does_not_inherit_through_an_equal_record_inside_it():
    def sell_and_buy(run):
        del run.me.first["k1"]
        run.me.first["bought"] = {"content": {"name": "ring", "count": 0}}

    world, (ann, bob), _ = rolled_back("boxes", Row, [sell_and_buy])
    ann.call("game.run", other=bob)
    assert "charge" not in stored(world, ann)["first"]["bought"]["content"]


def test_a_scan_does_not_convert_the_items_with_nested_members():
    stage, converted = Stage(game("boxes", Charged)), []
    commit(stage, lambda player: setattr(player, "first", SHAPES["boxes"][1](charged(100))))
    stage = Stage(game("boxes", Row), store=stage.store)

    def scan(player):
        for key, box in player.first.items():
            box["content"]["count"] += key == "k1"

    commit(stage, scan)
    pack = invisible_items._packed_item
    with patch.object(
        invisible_items, "_packed_item", lambda *each: (converted.append(each), pack(*each))[1]
    ):
        commit(stage, scan)
    fields = Stage(game("boxes", Charged), store=stage.store).stored()
    assert len(converted) == 1 and fields["first"]["k1"]["content"] == charged(2)[1] | {"count": 2}


def test_nested_records_keep_their_members_when_their_list_grows_or_is_shared():
    def rearrange(run):
        run.me.first[1]["records"].append({"name": "new", "count": 0})
        run.me.second[0]["records"].append(run.me.first[2]["records"][0])

    world, (ann, bob), models = rolled_back("crates", Row, [rearrange])
    ann.call("game.run", other=bob)
    assert stored(world, ann)["first"][1]["records"][:-1] == models[0].first[1]["records"]
    assert stored(world, ann)["second"][0]["records"][-1]["charge"] == 2


def test_a_deleted_record_does_not_give_its_members_to_one_that_was_not_used():
    world = TestWorld([game("list", Charged)])
    ann, bob = world.login("ann"), world.login("bob")
    world.put(ann, first=[{"name": "ring", "count": 0}, {"name": "ring", "count": 0, "charge": 1}])
    world.use([game("list", Item, [lambda run: run.me.first.pop(1)])], allow_harm=True)
    ann.call("game.run", other=bob)
    assert stored(world, ann)["first"] == [{"name": "ring", "count": 0}]


@pytest.mark.parametrize("record", [Row, Item])
@pytest.mark.parametrize(
    ("shape", "action"),
    [
        *(("map", each) for each in ("change", "swap", "move", "delete", "add", "scan")),
        *((each, "change") for each in ("list", "lists", "maps")),
    ],
)
def test_a_change_converts_few_items_even_after_a_refusal(shape, record, action):
    size = 2_000
    stage = Stage(game(shape, Charged))
    commit(stage, lambda player: setattr(player, "first", SHAPES[shape][1](charged(size))))
    stage = Stage(game(shape, record), store=stage.store)
    paths = [path for path, _ in places(SHAPES[shape][1](charged(size)))]

    def run(action, number):
        source, target = (0, "first", *paths[number]), (0, "first", *paths[-number])
        commit(stage, lambda player: act([player], record, action, source, target, size + number))

    for number, each in enumerate(["change", action, action], 1):
        run(each, number)
    transaction, player = begin(stage)
    assert player.first
    transaction.roll_back()
    assert count_calls(partial(run, action, 7)) < size / 2


def test_a_record_that_is_in_two_exchanged_fields_keeps_its_members_in_both():
    def exchange(run):
        me = run.me
        me.second["copy"] = me.first["k1"]
        me.first, me.second = me.second, me.first

    world, (ann, bob), _ = rolled_back("map", Item, [exchange], size=60)
    ann.call("game.run", other=bob)
    assert stored(world, ann)["first"]["copy"]["charge"] == stored(world, ann)["second"]["k1"]["charge"] == 1
