"""An undo leaves a room what its `on_leave` needs."""

from contextlib import nullcontext

import pytest

from connserver import Context, Member, Plugin, RoomObject, method
from connserver.admin.undo.memberships import STILL_A_MEMBER
from tests.support.undo import moment, operated

pytestmark = pytest.mark.integration
plugin = Plugin("game", "1")


@plugin.room("field")
class Field(RoomObject):
    stars: dict[str, int] = {}

    def on_join(self, ctx: Context, member: Member) -> None:
        self.stars[member.key] = 0

    @method("field.collect")
    def collect(self, ctx: Context, member: Member) -> None:
        self.stars[member.key] += 1

    def on_leave(self, ctx: Context, member: Member) -> None:
        del self.stars[member.key]


@pytest.mark.parametrize("state", ["member", "parked", "left"])
def test_a_join_stays_until_on_leave_has_run(postgres, state):
    with operated(postgres, [plugin]) as (world, undos):
        world.login("ann").join("field")
        since = moment(world)
        ben = world.login("ben")
        ben.call("field.collect", room=ben.join("field"))
        world.advance(1)
        with world.faults(errors=1.0, only=["field.on_leave"]) if state == "parked" else nullcontext():
            if state != "member":
                ben.call("room.leave", room="field")
            plan = undos.plan("ben", since)
            if plan.objects:
                undos.execute(plan)
        assert [each.reason for each in plan.stays] == [STILL_A_MEMBER] * (state != "left")
        ben.call("room.leave", room="field")
        world.advance(5)
        assert not world.parked and ben.join("field")
