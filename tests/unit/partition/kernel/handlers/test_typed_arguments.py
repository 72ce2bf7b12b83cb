"""Arguments and results with classes, and the constraints of other libraries."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, get_type_hints

import annotated_types as at
import pydantic
import pytest
from msgspec import Meta

from connserver import (
    Bounds,
    Context,
    Member,
    Object,
    Plugin,
    Ref,
    Reply,
    Result,
    RoomObject,
    every,
    method,
    transient,
)
from connserver.devtools.game_types.description import _Reader
from connserver.devtools.game_types.typescript import write_typescript
from connserver.errors import PluginLoadError, PluginWarning
from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld
from tests.support.typed_game import STORED, Cell, Color, OneField, Right, mutate, typed_game


def relay(annotation, received, durable=False):
    """A client's value passes through a call, a job and two `then`s, and comes back."""
    plugin = Plugin("game", "1")

    @plugin.method("game.send")
    def send(ctx: Context, me: Object, value: annotation) -> Reply:
        received.append(value)
        return ctx.call(me, echo, value=value, then=start)

    @plugin.internal
    def echo(ctx: Context, me: Object, value: annotation):
        received.append(value)
        return value

    @plugin.internal
    def start(ctx: Context, me: Object, result: Result[annotation]) -> Reply:
        return ctx.background(work, value=result.value, then=answer)

    @plugin.background(durable=durable)
    def work(value: annotation):
        received.append(value)
        return value

    @plugin.internal
    def answer(ctx: Context, me: Object, result: Result[annotation]) -> dict:
        received.append(result.value)
        return {"value": result.value}

    return TestWorld([plugin], 1)


@pytest.mark.parametrize("name", STORED)
def test_every_type_survives_calls_jobs_and_results(name):
    plugin, received, r = typed_game(), [], Random(name)
    source = TestWorld([plugin], 1)
    model = type("Model", (), source.fields(source.login("ann")))
    world = relay(get_type_hints(plugin.kinds[0].cls)[name], received, durable=r.random() < 0.5)
    player = world.login("ann")
    for _ in range(4):
        value = getattr(model, name)
        reply = player.call("game.send", value=value)
        world.check()
        assert reply["value"] == to_plain(value)
        assert received == [value] * 4 and all(isinstance(each, type(value)) for each in received)
        received.clear()
        mutate(model, r.random(), [name])


@dataclass
class Order:
    count: int
    price: int = field(init=False, default=5)

    def __post_init__(self):
        if self.count < 1:
            raise ValueError("order at least one")


@pydantic.dataclasses.dataclass
class Bid:
    gold: int = pydantic.Field(gt=0)


CONSTRAINTS = [
    (pydantic.PositiveInt, 1, -500, "greater than 0"),
    (pydantic.conint(ge=1, le=5) | None, None, 6, "at most 5"),
    (Annotated[str, pydantic.Field(pattern="^[a-z]+$")], "ab", "ab\n", "must match"),
    (pydantic.constr(min_length=2), "ab", "a", "length of at least 2"),
    (pydantic.condecimal(max_digits=4, decimal_places=2), "12.50", "123.5", "before the point"),
    (Annotated[Decimal, at.Ge(0.1)], "0.1", "0.09", "at least 0.1"),
    (Annotated[float, at.MultipleOf(0.1)], 0.3, 0.35, "multiple of"),
    (Annotated[set[int], at.Len(2)], [1, 2], [1, 1], "length of at least 2"),
    (at.LowerCase[str], "a", "A", "str.islower"),
    (dict[Annotated[int, Meta(lt=9)], int], {8: 1}, {9: 1}, "less than 9"),
    (dict[str, list[Annotated[int, Meta(gt=0)]]], {"a": [1]}, {"a": [1, 0]}, "greater than 0"),
    (Annotated[datetime, Meta(tz=True)], datetime(2030, 1, 1, tzinfo=UTC), datetime(2030, 1, 1), "time zone"),
    (pydantic.AwareDatetime, "2030-01-01T10:00Z", "2030-01-01T10:00", "time zone"),
    (Bid, {"gold": 1}, {"gold": 0}, "greater than 0"),
]


@pytest.mark.filterwarnings("error", "ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("annotation", "good", "bad", "problem"),
    [
        *CONSTRAINTS,
        (Order, {"count": 1}, {"count": 0}, "order at least one"),
        (Color, "red", "RED", "one of 'red', 'blue'"),
        (Right, 3, 4, "flags of Right"),
        (Decimal, 1.5, "1e999999999", "at most 100 digits"),
        (Annotated[Decimal, Bounds(min=0.1)], "0.1", "-1", "at least 0.1"),
        (datetime, "2030-01-01T10:00+02:00", "0001-01-01T00:00+02:00", "a datetime such as"),
        (dict[Cell, int], {"1,2": 1}, {"1": 1}, "the key must be"),
    ],
)
def test_a_bad_argument_is_the_clients_error(annotation, good, bad, problem):
    world = relay(annotation, [])
    player = world.login("ann")
    assert player.call("game.send", value=good)["status"] == 0
    reply = player.call("game.send", value=bad)
    assert reply["error"] == "bad_argument" and problem in reply["reason"]
    world.check()


@pytest.mark.parametrize(("annotation", "good", "bad", "problem"), CONSTRAINTS)
def test_constraints_hold_for_fields(annotation, good, bad, problem):
    game = OneField(annotation | None, None)
    assert not game.assign(good)
    assert problem in game.assign(bad)


@pytest.mark.parametrize("size", [1, 200])
def test_stored_violations_do_not_lock_a_field(size):
    game = OneField(dict[str, int], {})
    game.assign({f"item{number}": -1 for number in range(size)})
    with pytest.warns(UserWarning, match="violates its new constraints in 1 player object"):
        game.reload(dict[str, pydantic.PositiveInt], {})
    assert not game.run(lambda ctx, me: me.value.update(new=1))
    assert "greater than 0" in game.run(lambda ctx, me: me.value.update(item0=-2))


def test_constraints_hold_for_inputs_and_as_defaults():
    plugin, steps = Plugin("game", "1"), []

    @plugin.room("arena")
    class Arena(RoomObject):
        @method("arena.step", fast=True)
        def step(self, ctx: Context, member: Member, dx: int = pydantic.Field(1, gt=0)) -> None:
            steps.append(dx)

    world = TestWorld([plugin], 1)
    player = world.login("ann")
    room = player.join("arena")
    for fields in {"dx": 2}, {"dx": -5}, {}:
        player.input("arena.step", room=room, **fields)
    world.advance(1)
    assert steps == [2, 1]


@pytest.mark.parametrize(
    "annotation",
    [
        Annotated[int, pydantic.AfterValidator(abs)],
        pydantic.constr(to_lower=True),
        Annotated[str, at.Gt(1)],
        Annotated[int, range(3)],
    ],
)
def test_what_cannot_be_enforced_is_refused_with_its_line(annotation):
    with pytest.raises(PluginLoadError, match=r"test_typed_arguments.py:\d+: .*`value`: .* is not enforced"):
        relay(list[annotation], [])
    with pytest.raises(PluginLoadError, match=r"typed_game.py:\d+: .*field 'value': .* is not enforced"):
        OneField(list[annotation], [])


def test_a_client_cannot_set_what_a_constructor_does_not_take():
    reply = relay(Order, []).login("ann").call("game.send", value={"count": 1, "price": 0})
    assert reply["value"] == {"count": 1, "price": 5}


def test_a_tuple_argument_still_works_where_a_list_did():
    relay(tuple[int, int], received := []).login("ann").call("game.send", value=[1, 2])
    pair, game = received[0], OneField(list[list[int]], [])
    assert pair in {(1, 2)} and pair in [[1, 2]] and [1, 1] < pair < (1, 3)
    extended = alias = [0]
    extended += pair
    assert not game.assign([pair, pair[1:], pair + alias])
    assert game.value == [[1, 2], [2], [1, 2, 0, 1, 2]]


@pytest.mark.parametrize("durable", [False, True])
def test_a_large_integer_is_an_id_only_where_no_number_is_expected(durable):
    plugin, received = Plugin("game", "1"), []

    @plugin.background(durable=durable)
    def work(number: int | str = 0, target: Ref[Object] | None = None) -> None:
        received.append(target)

    @plugin.method("game.go")
    def go(ctx: Context, me: Object, name: str) -> None:
        ctx.background(work, **{name: 1 << 60})

    world = TestWorld([plugin], 1)
    player = world.login("ann")
    assert "send larger ones as strings" in world.incidents[player.call("game.go", name="number")["incident"]]
    player.call("game.go", name="target")
    world.advance(1)
    assert received == [Ref(1 << 60)]


def test_a_violation_cannot_come_from_the_default_or_grow():
    game = OneField(Annotated[list[int], at.MinLen(4)], [])
    assert "at least 4" in game.assign([1])
    assert not game.assign([1] * 4)
    with pytest.warns(UserWarning, match="violates its new constraints in 1 player object"):
        game.reload(Annotated[list[int], at.MaxLen(2)], [])
    assert "at most 2" in game.assign([1] * 5)
    assert not game.assign([1] * 3)


def test_a_tick_cannot_hide_the_violation_of_an_input():
    plugin = Plugin("game", "1")

    @plugin.room("arena")
    class Arena(RoomObject):
        ammo: pydantic.NonNegativeInt = transient(0)

        @method("arena.shoot", fast=True)
        def shoot(self, ctx: Context, member: Member) -> None:
            self.ammo -= 1

        @every(hz=30)
        def tick(self, ctx: Context) -> None:
            self.ammo = max(self.ammo, 0)

    world = TestWorld([plugin], 1)
    player = world.login("ann")
    player.input("arena.shoot", room=player.join("arena"))
    world.advance(1)
    assert "must be at least 0" in "".join(world.incidents.values())


def test_a_constraint_on_a_result_is_reported():
    plugin = Plugin("game", "1")

    @plugin.method("game.count")
    def count(ctx: Context, me: Object) -> pydantic.PositiveInt: ...

    with pytest.warns(PluginWarning, match="return type"):
        TestWorld([plugin], 1)


def test_a_returned_map_with_typed_keys_is_the_result_even_if_empty():
    plugin = Plugin("game", "1")

    @plugin.method("game.squares")
    def squares(ctx: Context, me: Object, count: int) -> dict[int, int]:
        return {number: number**2 for number in range(count)}

    player = TestWorld([plugin], 1).login("ann")
    assert [player.call("game.squares", count=count)["result"] for count in (0, 1)] == [{}, {"0": 0}]


def test_typescript_arguments_can_omit_members_with_defaults():
    text = write_typescript(_Reader(relay(list[Order], [])._cluster.plugins).read(), "types")
    assert "value: { count: number; price?: number }[]" in text and "  price: number;" in text


def test_timers_take_durations_and_aware_times():
    plugin, rung = Plugin("game", "1"), []

    @plugin.internal
    def ring(ctx: Context, me: Object):
        rung.append(round(ctx.now - start))

    @plugin.method("game.set")
    def set_alarms(ctx: Context, me: Object, when: datetime):
        ctx.timer("once").set(ring, at=when)
        ctx.timer("often").set(ring, after_s=timedelta(seconds=2), every_s=timedelta(minutes=1))

    world = TestWorld([plugin])
    ann, start = world.login("ann"), world.now
    moment = datetime.fromtimestamp(start + 30, UTC)
    ann.call("game.set", when=moment)
    world.advance(70)
    assert rung == [2, 30, 62]
    ann.call("game.set", when=moment.replace(tzinfo=None))
    assert "`at` has no time zone" in str(world.incidents)


def test_bounds_on_a_field_are_refused():
    with pytest.raises(PluginLoadError, match="Bounds has no effect on fields"):
        OneField(Annotated[int, Bounds(min=0)], 0)
    with pytest.raises(PluginLoadError, match="its Bounds do not fit its type"):
        OneField(Annotated[int, Bounds(max_length=1)], 0)
