"""An avatar's `on_delete` runs once. An erasure waits for it, and nobody inherits the avatar."""

from types import SimpleNamespace

import pytest

from connserver import ClientError, Context, Object, Plugin, Refused, method
from connserver.admin.calls import abandon_job
from connserver.testing import Client, TestWorld
from connserver.world import Avatar, TileMap, World, own
from partition.kernel.handlers.deadline import HandlerTimeout
from tests.support.operator import operator

plugin = Plugin("game", "1.0")
land = World(plugin, "land", TileMap.empty(256, 32), zone_size=32, sight=8)
script = SimpleNamespace(error=None)


@plugin.kind("vault")
class Vault(Object):
    gold: int = 0


@plugin.internal(create=True)
def deposit(ctx: Context, me: Vault, gold: int) -> None:
    me.gold += gold


@land.avatar("hero")
class Hero(Avatar):
    gold: int = own(0)

    @method("land.play")
    def play(self, ctx: Context, x: int) -> None:
        self.gold = 100
        self.teleport((x, 5))

    @method("land.donate")
    def donate(self, ctx: Context) -> None:
        ctx.call(self, self.on_delete)

    @method("land.old_timers")
    def set_timers_of_0_7_0(self, ctx: Context) -> None:
        ctx.timer("cs-delete").set("game.hero.on_delete", after_s=0)
        ctx.timer("cs-remove").set("game.hero._remove", after_s=0.01)

    @method("land.old_deletion")
    def delete_like_0_7_0(self, ctx: Context) -> None:
        ctx.call(self, "game.hero._cs_delete")

    def on_delete(self, ctx: Context) -> None:
        ctx.call(ctx.objects.named(Vault, "vault"), deposit, gold=self.gold)
        if script.error:
            raise script.error


@plugin.method("game.erase")
def erase(ctx: Context, me: Object) -> None:
    ctx.erase_user(me)


def start(error: BaseException | None = None) -> tuple[TestWorld, Client]:
    """Return a guest, whose avatar is in another group than its home."""
    script.error = error
    world = TestWorld([plugin])
    ann = world.login("ann", roles=["guest"])
    hero = ann.world("land")
    for x in range(16, 256, 32):
        hero.call("land.play", x=x)
        if world.group_of(hero) != ann.group:
            return world, ann
    raise AssertionError("all zones are in one group")


def inherited(world: TestWorld) -> int:
    return sum(vault["gold"] for vault in world.all("vault").values())


def gold_of_successor(world: TestWorld) -> int:
    return world.login("ann").world("land").me["gold"]


@pytest.mark.parametrize("remedy", ["deploy", "wait", "remove"])
def test_an_erasure_waits_for_the_hook(remedy: str) -> None:
    world, ann = start(RuntimeError("a bug"))
    ann.start("game.erase")
    world.advance(1)
    world.restart(ann.group)
    world.advance(1)
    (row,) = world.parked
    assert (row.kind, row.method, row.user) == ("deletion", "game.hero.on_delete", "ann")
    with pytest.raises(ClientError, match="is being deleted"):
        world.login("ann")
    script.error = None
    if remedy == "deploy":
        world.use([plugin])
    if remedy == "remove":
        abandon_job(operator(world), row.call)
    world.advance(61 if remedy == "wait" else 1)
    assert inherited(world) == (0 if remedy == "remove" else 100)
    assert gold_of_successor(world) == 0
    assert not world.parked + world.discarded


def test_the_hook_runs_once_despite_crashes() -> None:
    world, ann = start()

    def act() -> None:
        ann.start("game.erase")
        world.advance(1)

    for step in world.steps_of(act):
        assert inherited(world) == 100, step
        assert not world.all("hero"), step
        assert not any(group.store.count("cs.erasure") for group in world._cluster.groups), step


def test_a_refusal_does_not_keep_the_avatar() -> None:
    world, ann = start(Refused("no"))
    ann.start("game.erase")
    world.advance(1)
    assert gold_of_successor(world) == inherited(world) == 0
    world.check()


def test_a_new_user_does_not_inherit_an_avatar_whose_hook_fails() -> None:
    world, ann = start(HandlerTimeout())
    ann.call("logout")
    with pytest.raises(ClientError, match="overloaded: the avatar of a former user"):
        gold_of_successor(world)
    world.advance(90)
    assert len(world.parked) == 1
    assert gold_of_successor(world) == 0
    assert [row.method for row in world.discarded] == ["game.hero.on_delete"]
    script.error = None
    world.use([plugin])
    world.advance(1)
    assert len(world.all("hero")) == 1


@pytest.mark.parametrize(("name", "heroes"), [("land.donate", 1), ("land.old_timers", 0)])
def test_other_stored_calls_of_the_hook_do_not_remove_the_avatar_themselves(name: str, heroes: int) -> None:
    world, ann = start()
    ann.call(name, room="land")
    world.advance(1)
    assert inherited(world) == 100
    assert len(world.all("hero")) == heroes
    world.check()


@pytest.mark.parametrize("error", [None, RuntimeError("a bug")])
def test_a_deletion_that_0_7_0_has_stored_removes_the_avatar_at_once(error: Exception | None) -> None:
    world, ann = start(error)
    ann.world("land").call("land.old_deletion")
    world.advance(1)
    assert not world.all("hero")
    assert (inherited(world), len(world.discarded)) == ((0, 1) if error else (100, 0))
