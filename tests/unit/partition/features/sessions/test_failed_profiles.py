"""A profile handler that fails admits nobody by mistake, and leaves no room without the profile for long."""

import pytest

from connserver import Context, Member, Object, Plugin, Refused, RoomObject, method, shared
from connserver.parts import Blocks
from connserver.testing import TestWorld

CHECKS = {"get": lambda profile: profile.get("barred"), "in": lambda profile: "barred" in profile}


def game():
    plugin = Plugin("game", "1")
    blocks = Blocks(plugin, "blocks", in_rooms=True)

    @plugin.kind("player", user=True)
    class Player(Object):
        motto: str = ""

    @plugin.profile
    def card(ctx: Context, me: Player) -> dict[str, object]:
        assert me.motto != "bug"
        return {} if me.named == "host" else {"barred": True, "motto": me.motto}

    @plugin.room("club")
    class Club(RoomObject):
        def on_join(self, ctx: Context, member: Member) -> None:
            if CHECKS[self.named.partition(":")[2]](member.profile):
                raise Refused("barred")

        def on_watch(self, ctx: Context, member: Member) -> None:
            self.on_join(ctx, member)

    @plugin.room("park")
    class Park(RoomObject):
        benches: int = shared(2)

        @method("park.look")
        def look(self, ctx: Context, member: Member) -> list[object]:
            return [dict(member.profile), blocks.has_blocked(ctx, member, "bob")]

    return plugin


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize("watch", [False, True])
@pytest.mark.parametrize("motto", ["bug", "long" * 2000], ids=["an exception", "too large"])
def test_only_a_check_that_needs_the_profile_fails_without_it(check, watch, motto):
    world = TestWorld([game()])
    ann = world.login("ann")
    host = world.login("host")
    host.join(f"club:{check}")
    assert ann.call("room.join", room=f"club:{check}", watch=watch)["code"] == "barred"
    world.put(ann, motto=motto)
    assert ann.call("room.join", room=f"club:{check}", watch=watch)["code"] == "profile_failed"
    ann.join("park")
    assert ann.call("park.look", room="park")["result"] == [{}, False]


def test_a_timeout_is_retried():
    world = TestWorld([game()])
    ann = world.login("ann")
    ann.join("park")
    world.drop(ann)
    with world.faults(timeouts=1.0):
        world.resume(ann)
    world.advance(3)
    assert ann.call("park.look", room="park")["result"] == [{"barred": True, "motto": ""}, False]


def test_retries_end():
    world = TestWorld([game()])
    ann = world.login("ann")
    with world.faults(timeouts=1.0) as injected:
        ann.call("room.join", room="park")
        world.advance(20)
        count = len(injected)
        world.advance(60)
    assert len(injected) == count


def test_a_test_client_forgets_the_state_of_a_room_that_it_has_left():
    world = TestWorld([game()])
    ann = world.login("ann")
    ann.join("park")
    ann.call("room.leave", room="park")
    with pytest.raises(KeyError):
        ann.shared("park")
