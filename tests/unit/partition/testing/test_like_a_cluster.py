"""Staff roles beside `Accounts`, and long waits in rooms with deadlines."""

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, shared
from connserver.parts import Accounts
from connserver.testing import TestWorld

plugin = Plugin("game", "1")
Accounts(plugin, "account")
DAY_S = 86_400


@plugin.kind("player", user=True)
class Player(Object):
    pass


@plugin.method("game.moderate", roles=["moderator"])
def moderate(ctx: Context, me: Player) -> None:
    pass


@plugin.room("table", members=(1, 4))
class Table(RoomObject):
    ends: float = shared(0.0, deadline=True)

    def on_join(self, ctx: Context, member: Member) -> None:
        self.ends = ctx.now + 2 * DAY_S
        ctx.timer("bell").set(self.ring, after_s=DAY_S / 2)

    def ring(self, ctx: Context) -> None:
        pass


def test_a_guest_keeps_a_staff_role_and_can_register():
    world = TestWorld([plugin])
    assert world.guest("player").call("game.moderate")["error"] == "forbidden"
    staff = world.guest("staff", roles=["moderator", "guest"])
    assert staff.call("game.moderate")["status"] == 0
    assert staff.call("account.register", name="Mod", password="an old plum tree")["status"] == 0
    assert world.guest("staff").call("game.moderate")["status"] == 0
    world.check()


@pytest.mark.parametrize("interruption", ["crash", "restart"])
def test_an_idle_day_takes_few_commits_and_is_no_outage(interruption):
    world = TestWorld([plugin])
    ann = world.guest("ann")
    room = ann.join("table")
    ends = ann.shared(room)["ends"]
    commits = len(world.steps)
    if interruption == "crash":
        world.crash_after("game.table.ring")
    world.advance(DAY_S)
    assert len(world.steps) - commits < 500
    assert bool(world.crashed) == (interruption == "crash")
    if interruption == "restart":
        world.restart(30)
        ends += 30
    world.advance(1)
    assert ann.shared(room)["ends"] == pytest.approx(ends, abs=1)
    world.check()
