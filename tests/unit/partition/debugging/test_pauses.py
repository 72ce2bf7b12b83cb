"""A stop in a debugger costs the players no game time."""

from contextlib import ExitStack

from connserver import Context, Member, Plugin, RoomObject, every, shared
from connserver.testing import TestWorld
from partition.debugging.pauses import PausableDeadline

plugin = Plugin("race", "1")


@plugin.room("race")
class Race(RoomObject):
    ends: float = shared(0.0, deadline=True)
    elapsed_s: float = shared(0.0)

    def on_join(self, ctx: Context, member: Member) -> None:
        self.ends = ctx.now + 60

    @every(hz=10)
    def tick(self, ctx: Context) -> None:
        self.elapsed_s += ctx.dt


def test_a_pause_counts_for_neither_deadlines_nor_ticks_nor_resume_windows() -> None:
    world = TestWorld([plugin])
    ann, bob = world.login("ann"), world.login("bob")
    ann.join("race")
    world.drop(bob)
    world.advance(0.5)
    with ExitStack() as pause:
        for group in world._cluster.groups:
            pause.enter_context(PausableDeadline(group, lambda: world.now))
        world._cluster.now += 600
    world.advance(1.5)
    assert round(ann.shared("race")["ends"] - world.now) == 58
    assert round(ann.shared("race")["elapsed_s"]) == 2
    world.resume(bob)
    assert bob.call("ping")["status"] == 0
    world.check()
