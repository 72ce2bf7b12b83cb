"""Large values of every shape behave like plain Python, and only their changes are converted."""

import copy
import weakref
from collections import Counter
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property, partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import UUID, uuid4

import msgpack
import pytest

from connserver import Context, Object, Plugin, Refused, shared, transient
from connserver.protocol.model import MAX_NESTING_DEPTH
from connserver.protocol.plain_values import to_plain
from connserver.protocol.shared_changes import apply
from connserver.testing import TestWorld
from partition.objects.shared_change import combined
from partition.objects.tracking import (
    decoded_values,
    tracking_times,
)
from tests.support.random_values import Changes, described, detached, make
from tests.support.tracing import count_calls
from tests.support.typed_game import Color, OneField
from tests.unit.partition.stages import ANN, Stage, begin, commit


@dataclass(slots=True)
class Spot:
    x: float


@dataclass(frozen=True)
class Tag:
    name: str


@dataclass
class Unit:
    at: Spot | None
    color: Color
    path: list[int]


@dataclass
class Relic:
    found: datetime
    cell: tuple[int, list[float]]
    stats: dict[str, float]
    runes: set[int]
    parts: list[Spot]
    origin: Spot | Tag | str
    notes: Any


@dataclass
class Pawn:
    x: float
    name: str
    color: Color
    path: list[int]
    target: int | None = None


SHAPES = [
    list[Unit],
    list[Relic],
    list[Spot | None],
    list[Unit | Tag],
    list[Decimal],
    list[tuple[int, float]],
    list[str],
    list[float],
    list[list[int]],
    list[list[float]],
    list[list[Color]],
    list[Counter[str]],
    set[int],
    set[date],
    set[Tag],
    set[tuple[int, int]],
    dict[int, Unit],
    dict[str, Relic],
    dict[tuple[int, int], float],
    dict[int, Any],
    dict[int, list[Unit]],
    dict[int, set[str]],
    dict[int, dict[date, Unit]],
    dict[int, dict[str, list[int]]],
    dict[str, list[list[int]]],
    dict[str, dict[str, dict[str, float]]],
    dict[str, Any],
    list[Pawn],
    dict[int, Pawn],
    dict[str, Spot],
    dict[int, dict[str, Pawn]],
]
STORED = ("first", "second")
FIELDS = (*STORED, "passing")


def game(shape, handlers=()):
    plugin = Plugin("game", "1")

    @plugin.kind("player")
    class Player(Object):
        first: shape = shared(shape())
        second: shape = shared(shape())
        passing: shape = transient(shape())
        gold: int = 0

    @plugin.method("game.run")
    def run(ctx: Context, me: Player, other: Player) -> None:
        handlers[-1](other)

    return plugin


def fill(shape, owner):
    for name in FIELDS:
        setattr(owner, name, make(shape, Random(name), 16))


def play(shape, owner, seed, names=FIELDS, query=bool):
    changes = Changes(r := Random(seed))
    for name in r.choices(names, k=r.randint(1, 4)):
        setattr(owner, name, changes.change(shape, getattr(owner, name)))
        if r.random() < 0.2:
            query()
    changes.end()
    return changes


def after(shape, model, seed, names=FIELDS):
    play(shape, model, seed, names)
    return SimpleNamespace(**detached(vars(model)))


def assert_same(model, names, owner):
    for name in names:
        assert described(getattr(owner, name)) == described(getattr(model, name))


def stored(model):
    return {name: to_plain(getattr(model, name)) for name in STORED}


@pytest.mark.usefixtures("low_thresholds")
@pytest.mark.parametrize("shape", SHAPES, ids=range(len(SHAPES)))
@pytest.mark.parametrize("steps", [50, pytest.param(400, marks=pytest.mark.slow)])
def test_handlers_images_and_clients_agree_with_plain_python(shape, steps):
    stage, model, r, client = Stage(game(shape)), SimpleNamespace(), Random(steps), {}
    kind, unsent = stage.run.plugins.kinds.by_name["player"], stage.store.shared_changes
    for step in range(steps):
        if step % 100 == 0:
            fill(shape, model)
            commit(stage, partial(fill, shape))
        seed, ending = r.random(), r.choice(["commit"] * 4 + ["raise", "refuse"])
        transaction, player = begin(stage)
        assert_same(model, r.sample(FIELDS, r.randrange(3)), player)
        changes = play(shape, player, seed, query=transaction.has_stored_changes)
        if ending == "commit":
            may_change = r.random() < 0.8 or transaction.has_stored_changes()
            assert not transaction.finish() or may_change
            model = after(shape, model, seed)
        else:
            if ending == "refuse":
                transaction.check()
            transaction.roll_back()
        changes.spoil()
        plain = stored(model)
        assert stage.store.image(ANN).data == msgpack.packb(plain | {"gold": 0, "cs.name": "ann"}), step
        assert repr(vars(player)["passing"]) == repr(to_plain(model.passing)), step
        if unsent and r.random() < 0.6:
            apply(client, combined(unsent).difference(kind))
            unsent.clear()
            assert repr(client).replace("-0.0", "0.0") == repr(plain).replace("-0.0", "0.0"), step


@pytest.mark.usefixtures("low_thresholds")
@pytest.mark.slow(after=2)
@pytest.mark.parametrize("shape", [dict[int, list[Unit]], *SHAPES], ids=count())
def test_they_also_agree_through_loans_reloads_and_restarts(shape):
    handlers, model, r, held = [partial(fill, shape)], SimpleNamespace(), Random(1), []
    world = TestWorld([game(shape, handlers)], 2)
    owner = world.login("owner")
    borrower = world.login("borrower", apart_from=owner)
    owner.call("game.run", other=owner)
    fill(shape, model)

    def handler(seed, fails, player):
        assert_same(model, STORED, player)
        held.append(play(shape, player, seed, STORED))
        if fails:
            raise Refused("no")

    for step in range(30):
        seed, fails = r.random(), r.random() < 0.2
        handlers.append(partial(handler, seed, fails))
        reply = r.choice([owner, owner, borrower]).call("game.run", other=owner)
        assert not world.incidents and (reply["status"] != 0) == fails
        model = model if fails else after(shape, model, seed, STORED)
        held.pop().spoil()
        if step == 12:
            world.use([game(shape, handlers)])
        elif step == 24:
            world.restart(1)
        world.advance(0.1)
        assert owner.shared() == stored(model)


def units(size):
    return [Unit(Spot(number), Color.RED, [number]) for number in range(size)]


def numbered(size):
    return dict(enumerate(units(size)))


def areas(size):
    return {"north": {f"quest {number}": {"kills": [number]} for number in range(size)}}


@pytest.mark.parametrize(
    ("shape", "build", "change"),
    [
        (list[Unit], units, lambda value: value[5].path.append(1)),
        (list[Unit], units, lambda value: value.append(value.pop(0))),
        (dict[int, Unit], numbered, lambda value: [*value.values()][5].path.append(1)),
        (
            dict[int, dict[int, Unit]],
            lambda size: {1: numbered(size)},
            lambda value: value[1][5].path.append(1),
        ),
        (
            set[tuple[int, int]],
            lambda size: {(n, n) for n in range(size)},
            lambda value: value.add((0, len(value))),
        ),
        (dict[str, Any], areas, lambda value: value["north"]["quest 5"]["kills"].append(1)),
    ],
)
def test_a_change_converts_few_items_even_after_a_refusal(shape, build, change):
    stage, size = Stage(game(shape)), 1_000
    commit(stage, lambda player: setattr(player, "first", build(size)))
    run = partial(commit, stage, lambda player: change(player.first))
    for _ in range(3):
        run()
    transaction, player = begin(stage)
    assert player.first
    transaction.roll_back()
    assert count_calls(run) < size / 2


@dataclass
class Card:
    name: str

    @cached_property
    def shout(self):
        return self.name.upper()


@dataclass
class SerialCard:
    name: str
    serial: UUID = field(default_factory=uuid4)


def cards(cls, container):
    items = [cls(f"card {number}") for number in range(300)]
    return (list[cls], items) if container is list else (dict[int, cls], dict(enumerate(items)))


@pytest.mark.parametrize("container", [list, dict])
def test_a_kept_item_keeps_no_other_attributes(container):
    game, seen = OneField(*cards(Card, container)), []
    assert "has no field 'nmae'" in game.run(lambda ctx, me: setattr(me.value[0], "nmae", ""))
    assert "'name' is missing" in game.run(lambda ctx, me: delattr(me.value[0], "name"))
    game.run(lambda ctx, me: me.value[0].shout)
    game.run(lambda ctx, me: (setattr(me.value[0], "name", "new"), seen.append(me.value[0].shout)))
    assert seen == ["NEW"]


@pytest.mark.parametrize("container", [list, dict])
def test_reading_a_kept_item_stores_what_its_factory_has_made(container):
    shape, value = cards(Card, container)
    game, seen = OneField(shape, container()), []
    game.assign(value)
    game.reload(cards(SerialCard, container)[0], container())

    def refuse(ctx, me):
        raise Refused("no", me.value[7].name)

    game._handler = refuse
    game.player.call("game.run")
    game.run(lambda ctx, me: seen.append(me.value[7].serial))
    game.world.restart(1)
    assert [game.value[7].serial] == seen


@pytest.mark.parametrize("container", [list, dict])
def test_assigning_scalars_converts_no_item(container):
    shape, value = cards(Card, container)
    stage, decodes = Stage(game(shape)), []
    commit(stage, lambda player: setattr(player, "first", value))

    def rename(player):
        for key in range(300):
            player.first[key].name += "!"

    commit(stage, rename)
    with patch.object(
        decoded_values._Items, "decode", lambda _, plains: (decodes.extend(plains), ([], []))[1]
    ):
        commit(stage, rename)
        commit(stage, rename)
    assert not decodes and "card 299!!!" in repr(stage.stored())


def test_assigning_equal_scalars_is_no_change():
    def stand(player):
        for spot in player.passing.values():
            spot.x += 0.0

    stage = Stage(game(dict[int, Spot]))
    commit(stage, lambda player: setattr(player, "passing", {number: Spot(0.5) for number in range(100)}))
    for _ in range(2):
        transaction, player = begin(stage)
        transaction.refuse_changes("read-only")
        stand(player)
        assert not transaction.finish()


def test_a_weak_reference_counts_as_held():
    game, held = OneField(*cards(Card, dict)), []
    game.run(lambda ctx, me: held.append(weakref.ref(me.value[3])))
    held[0]().name = "changed outside"
    game.run(lambda ctx, me: me.value[3])
    assert game.value[3] == Card("card 3")


def test_a_held_map_is_not_decoded_again_unless_it_was_scanned():
    game, held = OneField(*cards(Card, dict)), []
    for read in (len, lambda value: value.values(), len):
        game.run(lambda ctx, me, read=read: (held.append(me.value), read(me.value)))
    assert held[0] is held[1] is not held[2]


def test_a_large_set_looks_like_any_other():
    def check(ctx, me):
        plain = set(range(99))
        assert repr(me.value) == repr(plain)
        assert {type(each) for each in (me.value.copy(), me.value | plain, copy.deepcopy(me.value))} == {set}
        with pytest.raises(KeyError):
            me.value.remove(-1)
        me.value.discard(True)
        me.value.add(2.0)

    game = OneField(set[int], set(range(99)))
    assert not game.run(check)
    assert "must be an integer" in game.run(lambda ctx, me: me.value.add("a"))
    assert described(game.value) == described(set(range(99)) - {1})


def test_a_large_entry_cannot_be_nested_more_deeply_than_a_small_one():
    def errors(size):
        game, deep, found = OneField(dict[str, Any], areas(size)), 0, []
        for _ in range(MAX_NESTING_DEPTH):
            deep = [deep]
            found.append(game.run(lambda ctx, me, deep=deep: me.value["north"].update(deep=deep)))
        return found

    assert any(expected := errors(1)) and errors(200) == expected


def test_a_removed_member_does_not_burden_other_fields():
    stage, (shape, value) = Stage(game(list[SerialCard])), cards(SerialCard, list)
    commit(stage, lambda player: setattr(player, "first", value))
    stage = Stage(game(list[Card]), store=stage.store)
    earn = partial(commit, stage, lambda player: setattr(player, "gold", player.gold + 1))
    earn()
    assert count_calls(earn) < 100 and stage.store.shared_changes[-1].parts is not None
    commit(stage, lambda player: player.second.extend(Card("new") for _ in range(20)))
    commit(stage, lambda player: player.second.append(player.first.pop()))
    earn()
    fields = Stage(game(shape), store=stage.store).stored()
    assert fields["first"] + fields["second"][-1:] == to_plain(value) and fields["gold"] == 3


def test_the_field_that_took_most_of_a_handlers_time_is_named(monkeypatch):
    stage = Stage(game(list[Unit]))
    monkeypatch.setattr(tracking_times, "_recent", [])
    monkeypatch.setattr(tracking_times, "clock", lambda: now)
    now, encode = 0.0, decoded_values.Decoded.encode

    def slow_encode(self, plain):
        nonlocal now
        now += len(self.value)
        return encode(self, plain)

    monkeypatch.setattr(decoded_values.Decoded, "encode", slow_encode)
    commit(stage, lambda player: (player.first.extend(units(1)), player.second.extend(units(5))))
    assert tracking_times.costliest_field(7) == "Player.second"
    assert tracking_times.costliest_field(13) is None
    now += 7
    assert tracking_times.costliest_field(7) is None
