"""A drop never hides a value from the migration that uses it, and a deletion is called one."""

import pytest

from connserver.testing import TestWorld
from tests.support.updates import refusal, update, version

PLAYER = "@plugin.kind('player', user=True, schema={})\nclass Player(Object): {}\n".format
STEP = "@plugin.migrate(Player, to={})\ndef up(f): return {{**f, 'axes': {}}}\n".format
DATACLASS = "@dataclass\nclass Gear: hat: int = 0"
TYPED_DICT = "class Gear(TypedDict): hat: int = 0"
ENUM = "class Gear(StrEnum): HAT = auto()"
AXES = "; axes: int = 2"
DROP = "plugin.migrate(Gear, dropped=['axes'])"
COPY = "f['gear'].get('axes', 0)"
GEAR = "gear: Gear = Gear()"
BOTH = f"{GEAR}; axes: int = 0"


def played(*sources, **fields):
    world = TestWorld([version(*sources).plugin])
    ann = world.login("ann")
    world.put(ann, **fields)
    return world, ann


def with_axes():
    return played(DATACLASS + AXES, PLAYER(1, GEAR), gear={"hat": 1, "axes": 3})


@pytest.mark.parametrize("gear", [DATACLASS, TYPED_DICT])
@pytest.mark.parametrize("default", ["Gear(hat=0)", "transient(Gear(hat=0))"])
def test_a_drop_of_a_moved_member_stops_and_the_advice_keeps_it(gear, default):
    world, ann = played(gear + AXES, PLAYER(1, f"gear: Gear = {default}"), gear={"hat": 1, "axes": 3})
    new = gear, PLAYER(2, f"gear: Gear = {default}; axes: int = 0")
    assert "is deleted before a migration" in refusal(world, *new, STEP(2, COPY), DROP)
    update(world, *new, STEP(2, COPY.replace("get", "pop")))
    assert world.fields(ann)["axes"] == 3


def test_a_drop_of_an_enum_member_that_a_function_counts_stops_unless_it_came_earlier():
    field = "gear: list[Gear] = []"
    world, _ = played(ENUM + "; AXES = auto()", PLAYER(1, field), gear=["axes", "hat"])
    new = ENUM, DROP, PLAYER(2, f"{field}; axes: int = 0"), STEP(2, "len(f['gear'])")
    assert "changes axes in 1 player" in refusal(world, *new)
    assert "deletes it from 1 player" in update(world, ENUM, DROP, PLAYER(1, field))
    assert not refusal(world, *new)


@pytest.mark.parametrize(
    "migrations",
    [
        PLAYER(3, BOTH) + "plugin.migrate(Player, to=2, dropped=['gear.axes'])\n" + STEP(3, COPY),
        PLAYER(2, GEAR) + "plugin.migrate(Player, to=2, dropped=['gear.axes'], "
        "converted={'gear': lambda gear: {'hat': gear.get('axes', 0)}})",
    ],
)
def test_a_kinds_own_drop_before_its_use_stops(migrations):
    assert "What Player drops" in refusal(with_axes()[0], DATACLASS, migrations)


def test_a_later_drop_stops_while_dormant_objects_await_the_move():
    world, _ = with_axes()
    new = DATACLASS, PLAYER(2, BOTH), STEP(2, COPY)
    update(world, *new, allow_harm=True)
    assert "What Gear drops" in refusal(world, *new, DROP)


@pytest.mark.parametrize("value", ["f['gear']['hat']", "next(numbers)"])
def test_a_drop_that_no_function_uses_passes(value):
    step = "numbers = iter(range(999))\n" + STEP(2, value)
    assert not refusal(with_axes()[0], DATACLASS, PLAYER(2, BOTH), step, DROP)


def test_the_advice_offers_the_move_first_and_names_the_deletion():
    advice = refusal(with_axes()[0], DATACLASS, PLAYER(2, BOTH), STEP(2, COPY))
    assert advice.index('pop("axes")') < advice.index("To delete its values instead, add plugin.migrate(Gear")


def test_the_advice_does_not_cut_off_fractions():
    world, _ = played(PLAYER(1, "gold: float = 0"), gold=1.5)
    assert "(FUNCTION, FUNCTION_BACK)" in refusal(world, PLAYER(1, "gold: int = 0"))


def test_drops_in_arguments():
    game = PLAYER(1, "hat: int = 0") + (
        "@plugin.internal\ndef give(ctx, me: Player, gear: Gear): me.hat = gear.hat\n"
        "@plugin.method('game.buy')\n"
        "def buy(ctx, me: Player): ctx.timer('t').set(give, after_s=1, gear=Gear())\n"
    )
    world, ann = played(DATACLASS + AXES, game, hat=1)
    ann.call("game.buy")
    line = "plugin.migrate(give, converted={'gear': lambda g: {'hat': g['hat'] + g.get('axes', 0)}})"
    assert "deleted before the conversion of give.gear" in refusal(world, DATACLASS, game, DROP, line)
    assert "deletes it from 1 timer" in update(world, DATACLASS, game, DROP)
