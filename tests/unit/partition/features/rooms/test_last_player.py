"""A matchmade room ends with its last player, whatever bots it has."""

from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, method
from connserver.parts import Invitations
from connserver.testing import TestWorld
from partition.features.rooms import search


def game(*, replaces_leavers: bool = False, **options: Any) -> Plugin:
    plugin = Plugin("game", "1")
    Invitations(plugin, "friends", "match")

    @plugin.room("match", members=(1, 4), **options)
    class Match(RoomObject):
        def on_start(self, ctx: Context) -> None:
            ctx.bot("filler").join(self.named)

        def on_leave(self, ctx: Context, member: Member) -> None:
            if replaces_leavers and not member.is_bot:
                ctx.bot(f"substitute-{member.name}").join(self.named)

        @method("match.stand_in")
        def stand_in(self, ctx: Context, member: Member) -> None:
            ctx.bot(member.name).join(self.named)

    @plugin.method("game.bot")
    def add_bot(ctx: Context, me: Object, to: str) -> None:
        ctx.bot("filler").join(to)

    return plugin


def bots(world: TestWorld) -> list[str]:
    return sorted(bot.name for group in world._cluster.groups for bot in group.sessions.bots())


def assert_ended(world: TestWorld) -> None:
    assert not world.all("match")
    assert not bots(world)
    assert not world.incidents
    world.check()


@pytest.mark.parametrize("replaces_leavers", [False, True])
def test_the_room_and_its_bots_end_with_the_last_player_despite_a_crash(replaces_leavers: bool) -> None:
    world = TestWorld([game(replaces_leavers=replaces_leavers)])
    ann, bob = world.login("ann"), world.login("bob")
    room = ann.join("match")
    bob.join(room)
    bob.call("room.leave", room=room)
    assert "filler" in ann.call("room.who", room=room)["members"]
    for _ in world.steps_of(lambda: ann.call("room.leave", room=room)):
        assert_ended(world)


def test_a_match_that_the_previous_release_has_named_ends_too(monkeypatch: pytest.MonkeyPatch) -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    with monkeypatch.context() as patch:
        patch.setattr(search, "GENERATED_PREFIX", "")
        room = ann.join("match")
    assert bots(world) == ["filler"] and "cs." not in room
    ann.call("room.leave", room=room)
    assert_ended(world)


def test_a_private_room_ends_too() -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    room = ann.call("friends.open")["room"]
    assert bots(world) == ["filler"]
    ann.call("room.leave", room=room)
    assert_ended(world)


@pytest.mark.parametrize("has_stand_in", [False, True])
def test_a_disconnected_player_keeps_the_room_until_the_session_expires(has_stand_in: bool) -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    room = ann.join("match")
    if has_stand_in:
        ann.call("match.stand_in", room=room)
    world.drop(ann)
    world.advance(100)
    world.resume(ann)
    assert ann.call("room.who", room=room)["members"] == ["ann", "filler"]
    world.drop(ann)
    world.advance(130)
    assert_ended(world)


def test_a_kept_room_waits_with_its_bots_but_attracts_nobody() -> None:
    world = TestWorld([game(kept_s=60)])
    ann, bob = world.login("ann"), world.login("bob")
    room = ann.join("match")
    ann.call("room.leave", room=room)
    world.advance(50)
    ann.join(room)
    world.advance(50)
    assert ann.call("room.who", room=room)["members"] == ["ann", "filler"]
    ann.call("room.leave", room=room)
    other = bob.join("match")
    assert other != room
    bob.call("room.leave", room=other)
    world.restart(600)
    world.advance(50)
    assert len(world.all("match")) == 2, "a stop does not count"
    world.advance(15)
    assert_ended(world)


def test_a_room_of_bots_waits_for_its_first_player() -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    ann.call("game.bot", to="match")
    world.advance(600)
    room = ann.join("match")
    assert ann.call("room.who", room=room)["members"] == ["ann", "filler"]
    ann.call("room.leave", room=room)
    assert_ended(world)


def test_a_room_that_the_game_has_named_keeps_its_bots() -> None:
    world = TestWorld([game()])
    ann = world.login("ann")
    ann.call("game.bot", to="match:house")
    ann.call("room.leave", room=ann.join("match:house"))
    world.advance(600)
    assert len(world.all("match")) == 1


def test_a_bot_lives_on_in_its_other_rooms() -> None:
    world = TestWorld([game(late=False)])
    ann, bob = world.login("ann"), world.login("bob")
    first, second = ann.join("match"), bob.join("match")
    ann.call("room.leave", room=first)
    assert bots(world) == ["filler"]
    bob.call("room.leave", room=second)
    assert_ended(world)
