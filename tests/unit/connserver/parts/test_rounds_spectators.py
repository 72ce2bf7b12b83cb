"""A kicked member cannot watch, wherever the room's `on_watch` is defined."""

import pytest

from connserver import Context, Member, Plugin, Refused, RoomObject
from connserver.parts import Rounds
from connserver.testing import TestWorld


class Watchable(RoomObject):
    def on_watch(self, ctx: Context, member: Member, ticket: str = "") -> None:
        if not ticket:
            raise Refused("no_ticket")


class Strict(Watchable):
    def on_watch(self, ctx: Context, member: Member, ticket: str = "") -> None:
        super().on_watch(ctx, member, ticket)
        if ticket == "old":
            raise Refused("expired")


class Lobby(Rounds, Watchable):
    pass


@pytest.mark.parametrize("bases", [(Rounds, Strict), (Strict, Rounds), (Lobby, Strict)])
def test_an_inherited_hook_refuses_a_kicked_member_and_judges_the_others(bases):
    plugin = Plugin("game", "1")

    @plugin.room("race", members=(1, 4), wait_s=None)
    class Race(*bases):
        pass

    world = TestWorld([plugin])
    ann, bob, cleo = map(world.login, ("ann", "bob", "cleo"))
    room = ann.join("race:one")
    bob.join(room)
    assert ann.call("round.remove", room=room, player="bob")["status"] == 0

    def watch(player, ticket):
        return player.call("room.join", room=room, watch=True, ticket=ticket).get("code")

    assert watch(bob, "new") == "removed"
    assert [watch(cleo, ticket) for ticket in ("", "old", "new")] == ["no_ticket", "expired", None]
