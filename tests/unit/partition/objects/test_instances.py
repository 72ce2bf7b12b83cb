"""A transaction stores the instances in objects that it has reached in any way, even if `me` has none."""

from dataclasses import dataclass

import pytest

from connserver import Context, Object, Plugin, Ref
from connserver.testing import TestWorld

plugin = Plugin("game", "1")


@dataclass
class Lock:
    turns: int = 0


@plugin.kind("chest")
class Chest(Object):
    pass


@plugin.kind("player")
class Player(Object):
    lock: Lock = Lock()


@plugin.kind("key")
class Key(Object):
    lock: Lock = Lock()


@plugin.internal(create=True)
def build(ctx: Context, me: Chest) -> Ref[Key]:
    key = ctx.objects.create(Key, near=me)
    key.lock.turns += 1
    return Ref(key.oid)


@plugin.internal(create=True)
def turn(ctx: Context, me: Chest, player: Player) -> None:
    player.lock.turns += 1


@plugin.method("game.build")
def begin_build(ctx: Context, me: Player) -> object:
    return ctx.call(ctx.objects.named(Chest, "old"), build)


@plugin.method("game.turn")
def begin_turn(ctx: Context, me: Player, chest: str) -> None:
    ctx.call(ctx.objects.named(Chest, chest), turn, player=me)


def test_a_created_object_is_stored_with_its_changes() -> None:
    world = TestWorld([plugin])
    ann = world.login("ann")
    ann.call("game.build")  # creates the chest
    key = ann.call("game.build")["result"]
    world.restart(1)
    assert world.fields(key)["lock"] == Lock(1)


@pytest.mark.parametrize("groups", [1, 2])
def test_a_borrowed_object_is_stored_with_its_changes(groups: int) -> None:
    world = TestWorld([plugin], groups)
    ann = world.login("ann")
    for chest in "abcd" * 2:  # in the second round, the chests exist
        ann.call("game.turn", chest=chest)
        world.advance(0.1)
    assert world.fields(ann)["lock"] == Lock(8)
