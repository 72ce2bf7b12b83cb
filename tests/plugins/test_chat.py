"""The chat sample, beside a game and alone: channels, direct messages with a mailbox, nicknames."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from connserver.protocol.ids import named_id
from partition.testing import Client, TestWorld
from tests.support.late_handlers import catch_up, failing

PLUGINS = Path(__file__).parents[2] / "plugins"


@pytest.fixture(params=[["chat"], ["world", "chat"]], ids=["alone", "beside a game"])
def world(request: pytest.FixtureRequest) -> Iterator[TestWorld]:
    world = TestWorld([PLUGINS / name for name in request.param], open_rooms=True)
    yield world
    world.check()


def ok(reply: dict[str, Any]) -> dict[str, Any]:
    assert reply["status"] == 0, reply
    return {name: value for name, value in reply.items() if name not in ("msg", "id", "status")}


def code(reply: dict[str, Any]) -> Any:
    return reply.get("code") or reply.get("error")


def events(client: Client, kind: str = "") -> list[dict[str, Any]]:
    """Return a client's channel events of one kind, and its direct messages."""
    selected = [
        event for event in client.events() if event["msg"] != "room.shared"
    ]  # that a member is in a room
    return [event for event in selected if not kind or kind in (event["msg"], event.get("event"))]


def test_members_receive_messages_in_the_same_order(world: TestWorld) -> None:
    ann, dora, eve = world.login("ann"), world.login("dora"), world.login("eve")
    assert ok(ann.call("chat.join", room="lobby")) == {"room": "lobby", "topic": "", "members": ["ann"]}
    assert ok(dora.call("chat.join", room="lobby"))["members"] == ["ann", "dora"]
    ok(ann.call("chat.say", room="lobby", text="hi"))
    ok(dora.call("chat.say", room="lobby", text="hello", volume="7"))
    lines = [(e["from"], e["text"], e["volume"], e["seq"]) for e in events(ann, "said")]
    assert [line[:3] for line in lines] == [("ann", "hi", 5), ("dora", "hello", 7)]
    assert lines == [(e["from"], e["text"], e["volume"], e["seq"]) for e in events(dora, "said")]
    assert events(eve) == []
    assert code(eve.call("chat.say", room="lobby", text="psst")) == "chat.not_a_member"
    assert code(eve.call("chat.who", room="lobby")) == "chat.not_a_member"


def test_a_user_who_is_not_in_a_channel_gets_no_history_and_cannot_speak_there(world: TestWorld) -> None:
    ann, eve = world.login("ann"), world.login("eve")
    ok(ann.call("chat.join", room="tea"))
    ok(ann.call("chat.say", room="tea", text="secret"))
    for room in ("tea", "chat:tea"):
        assert code(eve.call("chat.say", room=room, text="psst")) == "chat.not_a_member"
        eve.call("room.join", room=room, history=9)
        eve.call("room.send", room=room, event="said", text="psst", nick="admin")
        eve.call("room.update", room=room, key="said", value="psst")
    world.advance(1)
    assert "secret" not in str(eve.events()) and "psst" not in str(ann.events())
    assert code(ann.call("room.send", room="chat:tea", nick="admin")) == "forbidden", "nor can members"


def test_invalid_messages_are_refused(world: TestWorld) -> None:
    ann = world.login("ann")
    ok(ann.call("chat.join", room="lobby"))
    for fields, error in (
        ({"text": "  "}, "chat.bad_text"),
        ({"text": "x" * 2001}, "chat.bad_text"),
        ({"text": "x", "volume": 11}, "chat.bad_volume"),
        ({"text": "x", "volume": "loud"}, "bad_argument"),
        ({}, "bad_argument"),
        ({"text": "x", "colour": "red"}, "bad_argument"),
    ):
        assert code(ann.call("chat.say", room="lobby", **fields)) == error
        world.advance(1)
    assert code(ann.call("chat.join", room="")) == "chat.bad_room"


def test_joining_twice_has_no_effect_and_leaving_is_announced(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    for client in (ann, ann, bob):
        ok(client.call("chat.join", room="lobby"))
        world.advance(1)
    assert len(events(ann, "joined")) == 1, "ann's own joining came before she was there"
    ok(bob.call("chat.leave", room="lobby"))
    assert [event["name"] for event in events(ann, "left")] == ["bob"]
    assert ok(ann.call("chat.who", room="lobby"))["members"] == ["ann"]
    assert code(bob.call("chat.leave", room="lobby")) == "chat.not_a_member"


def test_the_topic_is_kept(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ok(ann.call("chat.join", room="lobby"))
    ok(ann.call("chat.topic", room="lobby", topic="cats"))
    assert events(ann, "topic")[0]["topic"] == "cats"
    assert ok(bob.call("chat.join", room="lobby"))["topic"] == "cats"
    world.advance(2)
    assert code(bob.call("chat.topic", room="lobby", topic="x" * 201)) == "chat.too_long"


def test_direct_messages_wait_for_absent_users(world: TestWorld) -> None:
    ann, dora = world.login("ann"), world.login("dora")
    ok(ann.call("chat.tell", to="user:dora", text="one"))
    (delivered,) = events(dora, "chat.told")
    assert (delivered["sender"], delivered["text"]) == ("ann", "one")
    world.drop(dora)
    world.advance(130)
    ok(ann.call("chat.tell", to=dora.oid, text="two"))
    assert [event["text"] for event in events(world.login("dora"), "chat.told")] == ["two"]
    assert events(world.login("dora"), "chat.told") == [], "delivered once"
    world.advance(1)
    assert code(ann.call("chat.tell", to="user:nobody", text="x")) == "not_found"


def test_a_mailbox_is_bounded(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    world.drop(bob)
    world.advance(130)
    codes = []
    for _ in range(52):
        world.advance(1)
        codes.append(code(ann.call("chat.tell", to=bob.oid, text="x")))
    assert codes == [None] * 50 + ["chat.mailbox_full"] * 2


def test_messages_of_ignored_users_are_dropped_without_notice(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ok(bob.call("chat.ignore", user="ann"))
    assert ok(ann.call("chat.tell", to=bob.oid, text="x")) == {"delivered": "accepted"}
    assert events(bob, "chat.told") == []
    ok(bob.call("chat.ignore", user="ann", on=False))
    world.advance(1)
    ok(ann.call("chat.tell", to=bob.oid, text="y"))
    assert len(events(bob, "chat.told")) == 1


@pytest.mark.parametrize("gateway", [False, True])
def test_a_nickname_has_one_owner_if_workers_crash(world: TestWorld, gateway: bool) -> None:
    ann, dora = world.login("ann"), world.login("dora")
    for step in world.steps_of(lambda: ok(ann.call("chat.nick", nick="Star")), gateway=gateway):
        assert code(dora.call("chat.nick", nick="STAR")) == "chat.nick_taken", step
    world.advance(2)
    ok(ann.call("chat.nick", nick="Moon"))
    world.advance(2)
    ok(dora.call("chat.nick", nick="star"))
    assert sorted(nick["owner"] for nick in world.all("chat-nick").values()) == sorted([ann.oid, dora.oid])
    ok(dora.call("chat.join", room="lobby"))
    ok(dora.call("chat.say", room="lobby", text="hi"))
    assert events(dora, "said")[-1]["nick"] == "star"
    world.advance(2)
    assert code(ann.call("chat.nick", nick="no good")) == "chat.bad_nick"


def test_a_second_session_is_in_the_same_channels_and_the_last_one_leaves_them(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ok(ann.call("chat.join", room="lobby"))
    ok(bob.call("chat.join", room="lobby"))
    again = world.login("ann")
    ok(bob.call("chat.say", room="lobby", text="hi"))
    assert len(events(ann, "said")) == len(events(again, "said")) == 1
    ok(again.call("logout"))
    assert ok(bob.call("chat.who", room="lobby"))["members"] == ["ann", "bob"]
    ok(ann.call("logout"))
    assert ok(bob.call("chat.who", room="lobby"))["members"] == ["bob"]


def distant_names(world: TestWorld, client: Client, kind: str) -> list[str]:
    """Return names whose objects are in another group than the client."""
    names = (f"n{number}" for number in range(20))
    return [name for name in names if world.group_of(named_id(kind, name)) != client.group]


@pytest.mark.parametrize("roles", [[], ["guest"]])
def test_a_user_who_logs_out_while_joining_is_no_member(world: TestWorld, roles: list[str]) -> None:
    visitor = world.login("visitor", roles=roles)
    room = distant_names(world, visitor, "chat-channel")[0]
    with world.hold():
        visitor.start("chat.join", room=room)
        visitor.start("logout")
    assert ok(world.login("bob").call("chat.join", room=room))["members"] == ["bob"]
    assert code(world.login("visitor").call("chat.say", room=room, text="hi")) == "chat.not_a_member"


def test_a_member_who_leaves_while_joining_again_is_no_member(world: TestWorld) -> None:
    ann = world.login("ann")
    room = distant_names(world, ann, "chat-channel")[0]
    ok(ann.call("chat.join", room=room))
    world.advance(1)
    with world.hold():
        ann.start("chat.join", room=room)
        ann.start("chat.leave", room=room)
    assert code(ann.call("chat.say", room=room, text="hi")) == "chat.not_a_member"


def test_joins_in_flight_count_towards_the_limit(world: TestWorld) -> None:
    ann = world.login("ann")
    first, second, *_ = distant_names(world, ann, "chat-channel")
    (profile,) = world.all("chat-profile")
    world.put(profile, channels=[str(number) for number in range(31)])
    with world.hold():
        ann.start("chat.join", room=first)
        world.advance(1)
        reply = ann.start("chat.join", room=second)
    assert code(reply()) == "chat.too_many"


def test_a_nickname_that_is_changed_back_during_an_outage_stays_taken(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    first, second, *_ = distant_names(world, ann, "chat-nick")
    ok(ann.call("chat.nick", nick=first))
    with world.hold():
        for nick in (second, first):
            world.advance(1.1)  # the method's rate limit
            reply = ann.start("chat.nick", nick=nick)
    ok(reply())
    assert code(bob.call("chat.nick", nick=first)) == "chat.nick_taken"
    world.advance(1.1)
    ok(bob.call("chat.nick", nick=second))


def test_a_late_leave_and_a_late_release_undo_nothing_newer(world: TestWorld) -> None:
    ann = world.login("ann")
    ok(ann.call("chat.join", room="lobby"))
    ok(ann.call("chat.nick", nick="First"))
    world.advance(2)
    with failing(world, "chat.release", "chat.leave_channel"):
        ok(ann.call("chat.nick", nick="Second"))
        ann.call("logout")
    world.advance(2)
    ann = world.login("ann")
    assert code(ann.call("chat.join", room="lobby")) == code(ann.call("chat.nick", nick="First")) == "backlog"
    catch_up(world)
    world.advance(2)
    ok(ann.call("chat.join", room="lobby"))
    ok(ann.call("chat.nick", nick="First"))
    bob = world.login("bob")
    assert code(bob.call("chat.nick", nick="First")) == "chat.nick_taken"
    assert ok(bob.call("chat.join", room="lobby"))["members"] == ["ann", "bob"]
