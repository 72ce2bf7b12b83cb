"""Fields with enums, dataclasses, sets and so on behave like the attributes of an ordinary object."""

import json
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from unittest.mock import patch
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import numpy as np
import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared
from connserver.plugin.values import outgoing
from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld
from partition.objects.schema import codecs
from tests.support.typed_game import (
    STORED,
    Card,
    Cell,
    Color,
    Heading,
    Item,
    OneField,
    Rank,
    Right,
    exact,
    mutate,
    typed_game,
)

ALL = [*STORED, "pawns"]


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(("seed", "steps"), [(0, 32), (1, 32), *((seed, 80) for seed in range(12))])
@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_changes_match_a_model_through_rollbacks_loans_restarts_and_migrations(seed, steps):
    r, schema = Random(seed), 1
    world = TestWorld([typed_game()], 1 + seed % 2)
    owner = world.login("owner")
    borrower = world.login("borrower", **({"apart_from": owner} if seed % 2 else {}))
    model = SimpleNamespace(**world.fields(owner))
    for step in range(steps):
        caller, names = (owner, ALL) if r.random() < 0.7 else (borrower, STORED)
        change, fails = r.getrandbits(32), r.random() < 0.3
        reply = caller.call("game.change", other=owner, seed=change, names=names, fails=fails)
        assert (reply["status"] != 0) == fails, [*world.incidents.values()][-1]
        if not fails:
            mutate(model, change, names)
        world.advance(1)
        if step % (steps * 3 // 8) == steps // 4:
            world.restart(1)
        if step == steps * 3 // 4:
            world.use([typed_game(schema := schema + 1)])
            model.heading, model.hand = Heading.DOWN, {Card(Color.BLUE, Rank.HIGH)}
            world.advance(1)
        if r.random() < 0.5:
            seen = owner.call("game.read", names=ALL)
            assert {name: seen[name] for name in ALL} == exact(model, ALL)
            assert owner.shared() == {name: to_plain(getattr(model, name)) for name in STORED}
    assert world.fields(owner) == vars(model)


@dataclass
class Sword:
    name: str


@dataclass
class Shield:
    name: str


class Longsword(Sword):
    pass


def test_plain_forms_stay_as_they_are():
    summer = timezone(timedelta(hours=2))
    values = [
        Color.RED,
        Heading.UP,
        Right(3),
        {3, 1},
        {Cell(1, -2): Card(Color.RED, Rank.LOW), Rank.HIGH: ()},
    ]
    values += [datetime(2030, 7, 1, tzinfo=summer), timedelta(minutes=1), Decimal("1.50E+3"), np.bool_(True)]
    assert json.dumps(outgoing(values)) == (
        '["red", "UP", 3, [1, 3], {"1,-2": {"color": "red", "rank": 1}, "10": []}, '
        '"2030-06-30T22:00:00.000000Z", 60.0, "1500", true]'
    )


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (Rank, Right.BUILD, "must be one of <Rank.LOW"),
        (Color, "green", "one of 'red', 'blue'"),
        (Sword, Longsword("a"), "would come back as a Sword"),
        (Sword, Shield("a"), "not a Shield"),
        (Sword | Shield, Shield("a"), "would come back as Sword"),
        (list[int] | set[int], [3, 1, 3], "would come back as set"),
        (dict[str, str] | Item, {"name": "a"}, "would come back as Item"),
        (time, time(3, tzinfo=ZoneInfo("Europe/Paris")), "named time zone"),
        (Decimal, 0.1, "not a float"),
        (Decimal, Decimal("NaN"), "must be Decimal"),
        (date, datetime(2030, 1, 1), "must be a date"),
        (tuple[int, int], (1, 2, 3), "must have 2 items"),
        (dict[int, str], {"a": ""}, "the key 'a' must be an integer"),
        (dict[int, str], {1: "", "1": ""}, "the same string"),
        (list[Sword], [Sword(5)], "item 0: 'name': must be text"),
    ],
)
def test_a_value_that_would_not_come_back_is_refused(annotation, value, problem):
    game = OneField(annotation | None, None)
    assert problem in game.assign(value)
    assert game.value is None


def test_an_undeclared_attribute_of_a_dataclass_is_refused():
    assert "has no field 'nmae'" in OneField(Sword, Sword("a")).run(
        lambda ctx, me: setattr(me.value, "nmae", "")
    )


def test_a_boolean_replaces_the_number_that_equals_it():
    game = OneField(int | bool, 1)
    game.assign(True)
    game.world.restart(1)
    assert game.value is True


def test_loading_does_not_run_post_init_and_fills_new_fields():
    @dataclass
    class Worn:
        name: str
        serial: UUID = field(default_factory=uuid4)

        def __post_init__(self):
            self.name = "new"

    game = OneField(list[Sword], [])
    game.assign([Sword("a"), Sword("b")])
    game.reload(list[Worn], [])
    game.run(lambda ctx, me: me.value)
    first, second = game.value
    assert (first.name, second.name) == ("a", "b") and first.serial != second.serial
    assert game.value == [first, second]


def test_a_removed_field_of_a_dataclass_follows_its_instance():
    game = OneField(list[Item], [])
    game.assign([Item("a", runes={1}), Item("b", runes={2})])
    with pytest.warns(UserWarning, match="is now invisible"):
        game.reload(list[Sword], [], allow_harm=True)
    assert not game.run(lambda ctx, me: me.value.reverse())
    game.reload(list[Item], [])
    assert game.value == [Item("b", runes={2}), Item("a", runes={1})]


def test_a_large_map_converts_only_the_used_entries_and_shares_none():
    game, held = OneField(dict[int, Sword], {}), Sword("held")
    game.assign({number: Sword("a") for number in range(500)})
    game.run(lambda ctx, me: me.value.update({1: held, 2: held}))
    held.name = "changed outside"
    with patch.object(codecs, "plain_key", side_effect=AssertionError):
        assert not game.run(lambda ctx, me: setattr(me.value[1], "name", me.value[1].name + "!"))
        assert not game.run(lambda ctx, me: me.value[2])
    assert not game.run(lambda ctx, me: me.value.pop("1", None))
    assert (game.value[1], game.value[2]) == (Sword("held!"), Sword("held"))
    game.run(lambda ctx, me: me.value[1])
    game.world.put(game.player, value={number: Sword("put") for number in range(500)})
    game.run(lambda ctx, me: me.value[7])
    assert game.value[7] == Sword("put")


def test_queries_compare_values_of_these_types():
    plugin = Plugin("game", "1")

    @plugin.kind("lot", index=["heading", "day"])
    class Lot(Object):
        heading: Heading
        day: date
        price: Decimal
        cell: Cell = Cell(0, 0)

    @plugin.method("game.fill")
    def fill(ctx: Context, me: Object) -> int:
        for number in (10, 9, 2):
            lot = ctx.objects.create(
                Lot, heading=Heading.UP, day=date(2030, number, 1), price=Decimal(number)
            )
            lot.cell = Cell(number, 0)
        return len(ctx.objects.where(Lot, cell=Cell(9, 0), price=Decimal("9.00")))

    @plugin.method("game.find")
    def find(ctx: Context, me: Object, order: str) -> list[Decimal]:
        where = {"heading": Heading.UP, "day >": date(2030, 2, 1)}
        return [lot.price for lot in ctx.objects.query(Lot, where=where, order_by=order)]

    player = TestWorld([plugin]).login("ann")
    assert player.call("game.fill")["result"] == 1
    assert player.call("game.find", order="price")["result"] == ["9", "10"]
    assert player.call("game.find", order="-day")["result"] == ["10", "9"]


def test_rooms_match_by_an_enum_and_rewind_dataclasses():
    plugin = Plugin("game", "1")

    @dataclass
    class Pawn:
        x: float
        y: float

    @plugin.room("arena", by=["heading"], members=(1, 4))
    class Arena(RoomObject):
        heading: Heading = Heading.UP
        pawns: dict[int, Pawn] = shared({1: Pawn(0, 0)}, fast=True, rewind_s=0.5)

        @method("arena.step", fast=True)
        def step(self, ctx: Context, member: Member, to: Heading) -> None:
            self.pawns[1].y += to.value[1] * self.heading.value[1]

        @method("arena.look")
        def look(self, ctx: Context, member: Member) -> float:
            return ctx.rewind("pawns")[1].y

    world = TestWorld([plugin])
    ann, bob = world.login("ann"), world.login("bob")
    room = ann.join("arena", heading=Heading.DOWN)
    assert bob.join("arena", heading="DOWN") == room
    ann.input("arena.step", room=room, to=Heading.DOWN)
    world.advance(1)
    assert bob.shared(room)["pawns"] == {"1": {"x": 0, "y": 1}}
    assert bob.call("arena.look", room=room)["result"] == 1
    world.check()


def test_an_equal_item_can_replace_another_in_a_set():
    game = OneField(set[Decimal], {Decimal("1.0")})
    game.run(lambda ctx, me: (me.value.clear(), me.value.add(Decimal("1.00"))))
    assert [*map(str, game.value)] == ["1.00"]
