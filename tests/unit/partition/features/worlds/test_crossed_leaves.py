"""A zone's frames and the session's messages come from different groups, so either can be late."""

from connserver import Context, Object, Plugin
from connserver.world import Avatar, TileMap, World
from partition.loading.assembly import assemble
from tests.support.partition_mesh import Mesh
from tests.support.screens import Screen

plugin = Plugin("game", "1")
land = World(plugin, "land", TileMap.empty(8, 8))
FULL_FRAME = {"msg": "room.shared", "room": "land", "all": True, "seq": 0, "key": "hero"}
"""What a world's view passes on to the session."""


@land.avatar("hero")
class Hero(Avatar):
    pass


@plugin.method("game.remove")
def remove(ctx: Context, me: Object) -> None:
    ctx.room("land").leave(me)


def joining_player():
    player = Screen(Mesh(assemble([plugin]), 2, 0), "ann")
    ticket = player.start("room.join", room="land")
    player.mesh.drain()
    assert ticket not in player.answers
    return player, ticket


def test_a_removal_before_the_first_frame_completes_the_join():
    player, ticket = joining_player()
    player.call("game.remove")
    assert ticket in player.answers
    assert player.story == ["removed"]


def test_a_frame_after_a_leave_is_not_followed_by_a_removal():
    player, _ = joining_player()
    player.call("room.leave", room="land")
    player.receive(FULL_FRAME)
    player.resume()
    assert player.story == []
