"""The last state that a returning player gets reveals no more than the live one did."""

from dataclasses import dataclass

from connserver import Context, Member, Plugin, RoomObject, method, shared
from connserver.testing import TestWorld

plugin = Plugin("game", version="1")


@dataclass
class Point:
    x: float
    y: float


@plugin.room("maze")
class Maze(RoomObject):
    traps: dict[str, Point] = shared({}, fast=True, at=("x", "y"))
    notes: str = shared("for referees", roles=["referee"])
    solution: str = "not shared"

    def on_join(self, ctx: Context, member: Member) -> None:
        ctx.view((0, 0), 10, user=member)

    @method("maze.finish")
    def finish(self, ctx: Context, member: Member) -> None:
        self.traps = {"near": Point(1, 1), "far": Point(90, 90)}
        ctx.room().close()


def test_the_last_state_obeys_views_and_roles():
    world = TestWorld([plugin])
    ann = world.login("ann")
    bob = world.login("bob")
    ann.join("maze")
    bob.join("maze")
    bob.events()
    world.drop(bob)
    ann.call("maze.finish", room="maze")
    world.resume(bob)
    (state,) = (event["set"] for event in bob.events() if event["msg"] == "room.shared")
    assert state == {"traps": {"near": {"x": 1, "y": 1}}}
