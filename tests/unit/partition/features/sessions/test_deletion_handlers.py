"""`on_delete` handlers that read the user's last fields."""

from contextlib import suppress
from dataclasses import dataclass

import pytest

from connserver import Context, Object, Plugin
from connserver.admin.players.privacy import erase_user
from connserver.errors import PluginLoadError
from partition.testing import TestWorld
from tests.support.operator import operator

ADDRESS = "Mill Lane"


@dataclass
class Card:
    power: int


def game(*, broken: str = "", schema: int = 1) -> Plugin:
    plugin = Plugin("game", f"{schema}{broken}")

    @plugin.kind("player", user=True, schema=schema)
    class Player(Object):
        gold: int = 0
        address: str = ""
        cards: dict[int, Card] = {}

    if schema == 2:
        plugin.migrate(Player, to=2, converted={"gold": (lambda gold: gold * 10, lambda gold: gold // 10)})

    @plugin.kind("estate")
    class Estate(Object):
        gold: int
        power: int

    @plugin.on_join
    def equip(ctx: Context, me: Player) -> None:
        me.gold, me.address, me.cards = 7, ADDRESS, {number: Card(1) for number in range(2000)}

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Player) -> None:
        ctx.erase_user(me)

    @plugin.method("game.delete")
    def delete(ctx: Context, me: Player, gold: int | str = 7, power: int = 1) -> None:
        me.gold, me.cards[0].power = gold, power
        ctx.objects.delete(me)

    @plugin.on_delete
    def scribble(ctx: Context, user: str, last: Player, temporary: bool) -> None:
        assert (last.named, last.ref) == (user, ctx.objects.user(user))
        last.gold, last.cards = -1, {}

    @plugin.on_delete
    def bequeath(ctx: Context, me: Player) -> None:
        assert broken != "bequeath"
        ctx.objects.create(Estate, gold=me.gold, power=sum(me.cards[key].power for key in me.cards))

    @plugin.on_delete
    def clean(ctx: Context, user: str) -> None:
        assert broken != "clean"

    return plugin


def estates(world: TestWorld) -> list[tuple[int, int]]:
    return [(estate["gold"], estate["power"]) for estate in world.all("estate").values()]


def stores_address(world: TestWorld) -> bool:
    return any(ADDRESS.encode() in image.data for group in world._cluster.groups for image in group.store)


@pytest.mark.parametrize("method", ["game.erase", "game.delete", "logout"])
def test_each_handler_gets_the_last_fields_whichever_worker_crashes(method):
    world = TestWorld([game()])
    ann = world.login("ann", ["guest"] if method == "logout" else [])

    def delete():
        with suppress(TimeoutError):  # the session ended before the reply was repeated
            ann.call(method)
        world.advance(1)

    for step in world.steps_of(delete):
        assert estates(world) == [(7, 2000)], step
        assert not world.incidents and not stores_address(world), step


@pytest.mark.parametrize(("gold", "estate"), [(3, (3, 2001)), ("invalid", (7, 2000))])
def test_the_changes_of_the_deleting_handler_count_if_they_are_valid(gold, estate):
    world = TestWorld([game()])
    world.login("ann").call("game.delete", gold=gold, power=2)
    assert estates(world) == [estate]


@pytest.mark.parametrize("method", ["game.erase", "game.delete"])
@pytest.mark.parametrize(("broken", "gold"), [("bequeath", 70), ("clean", 7)])
def test_the_fields_are_kept_and_migrated_only_for_a_failed_handler_that_takes_them(method, broken, gold):
    world = TestWorld([game(broken=broken)])
    world.login("ann").call(method)
    world.advance(3)
    world.restart(seconds=1)
    assert stores_address(world) == (broken == "bequeath")
    world.use([game(schema=2)])
    world.advance(60)
    assert estates(world) == [(gold, 2000)]
    assert not stores_address(world)


def test_a_user_who_is_already_gone_has_the_defaults():
    world = TestWorld([game()])
    erase_user(operator(world), "ann", must_exist=False)
    world.advance(1)
    assert estates(world) == [(0, 0)]


@pytest.mark.parametrize("annotate", [lambda player, estate: estate, lambda player, estate: list[player]])
def test_other_objects_are_refused(annotate):
    plugin = game()

    @plugin.on_delete
    def wrong(ctx: Context, me: annotate(*(kind.cls for kind in plugin.kinds))) -> None: ...

    with pytest.raises(PluginLoadError, match="receives only the deleted user"):
        TestWorld([plugin])
