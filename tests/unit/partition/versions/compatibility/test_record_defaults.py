"""An edited default of a dataclass or `TypedDict` counts like that of a kind."""

import pytest

from connserver.testing import TestWorld
from tests.support.updates import refusal, update, version

SWORD = "@dataclass\nclass Sword: name: str = ''; {}\n".format
PLAYER = "@plugin.kind('player', user=True, schema={})\nclass Player(Object): v: {} = None\n".format
START = "@plugin.method('game.start')\ndef start(ctx, me: Player): {}\n".format
BAG = "@dataclass\nclass Bag: swords: dict[str, tuple[int, Sword]]\n"
LATER = "@plugin.internal\ndef later(ctx, me: Player, sword: Sword): ...\n"
PLACES = {
    "field": PLAYER(1, "Sword | None") + START("me.v = Sword()"),
    "nested": BAG + PLAYER(1, "list[Bag] | None") + START("me.v = [Bag({'a': (1, Sword())})]"),
    "timer": PLAYER(1, "None") + LATER + START("ctx.timer('t').set(later, after_s=9, sword=Sword())"),
}


def played(*sources):
    world = TestWorld([version(*sources).plugin])
    assert world.login("ann").call("game.start")["status"] == 0
    return world


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("level: int = 5", "level: int = 1"),
        (
            "level: list[int] = field(default_factory=lambda: [5])",
            "level: list[int] = field(default_factory=list)",
        ),
    ],
)
def test_only_a_record_that_lacks_the_field_stops_the_update(place, old, new):
    dormant = played(SWORD(""), PLACES[place])
    update(dormant, SWORD(old), PLACES[place])
    assert "Sword.level no longer has the default" in refusal(dormant, SWORD(new), PLACES[place])
    assert not refusal(dormant, SWORD(new), PLACES[place], rollback=True)
    assert not refusal(played(SWORD(old), PLACES[place]), SWORD(new), PLACES[place])


def test_a_key_of_a_typed_dict_counts():
    sword = "class Sword(TypedDict): name: str; {}\n".format
    game = PLAYER(1, "Sword | None") + START("me.v = {'name': 'edge'}")
    world = played(sword(""), game)
    update(world, sword("level: int = 5"), game)
    assert "Sword.level" in refusal(world, sword("level: int = 1"), game)


def test_a_migration_that_sets_the_former_default_ends_the_finding():
    world = played(SWORD(""), PLACES["field"])
    update(world, SWORD("level: int = 5"), PLACES["field"])
    step = "@plugin.migrate(Player, to=2)\ndef up(f): f['v'].setdefault('level', 5); return f"
    update(world, SWORD("level: int = 1"), PLAYER(2, "Sword | None"), step)
    assert world.fields(world.login("ann"))["v"].level == 5
