"""Plain rooms: events, volatile values, pages of members, and their end."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.limits import ROOM_HISTORY, ROOM_WHO_BYTES
from partition.features.rooms.room_requests import page_of
from partition.group import IDLE_ROOM_S
from partition.testing import Client, TestWorld


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([])


def of_room(client: Client, msg: str) -> list[dict[str, Any]]:
    return [event for event in client.events() if event["msg"] == msg]


def stored(world: TestWorld) -> set[str]:
    return {image.kind for group in world._cluster.groups for image in group.store}


def test_the_history_survives_a_failover_and_is_sent_once_in_a_membership(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ann.join("lobby")
    for number in range(ROOM_HISTORY + 5):
        ann.call("room.send", room="lobby", number=number)
    world.crash_after("room.join")
    assert bob.call("room.join", room="lobby", history=1000)["error"] == "bad_argument"
    assert bob.call("room.join", room="lobby", history=ROOM_HISTORY)["seq"] == ROOM_HISTORY + 5
    assert world.crashed is not None
    assert [event["seq"] for event in of_room(bob, "room.message")] == list(range(6, ROOM_HISTORY + 6))
    assert bob.call("room.join", room="lobby", history=9)["seq"] == ROOM_HISTORY + 5
    assert of_room(bob, "room.message") == [], "a small request must not make large entries again and again"
    bob.call("room.leave", room="lobby")
    bob.join("lobby", history=2)
    assert len(of_room(bob, "room.message")) == 2


def test_only_the_latest_value_is_sent_and_leaving_removes_it(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    for client in (ann, bob):
        client.join("lobby")
    for x in (1, 2):
        ann.call("room.update", room="lobby", key="x", value=x)
    world.advance(0.1)
    values = [state["changes"] for state in of_room(bob, "room.state")]
    assert values == [[{"from": "ann", "key": "x", "value": 2}]]
    ann.call("room.leave", room="lobby")
    world.advance(0.1)
    values = [state["changes"] for state in of_room(bob, "room.state")]
    assert values == [[{"from": "ann", "key": "x", "value": None}]]


def test_leaving_after_a_failover_removes_values_from_before_it(world: TestWorld) -> None:
    """The values are lost with the worker, but clients still show them."""
    ann, bob = world.login("ann"), world.login("bob")
    for client in (ann, bob):
        client.join("lobby")
    ann.call("room.update", room="lobby", key="x", value=1)
    world.advance(0.1)
    bob.events()
    for number, group in enumerate(world._cluster.groups):
        world._cluster._replace(number, group.store.images())
    ann.call("room.leave", room="lobby")
    world.advance(0.1)
    assert [(update["all"], update["changes"]) for update in of_room(bob, "room.state")] == [(True, [])]


def test_a_room_without_members_is_deleted_with_its_history(world: TestWorld) -> None:
    ann = world.login("ann")
    ann.join("lobby")
    ann.call("room.send", room="lobby", text="hi")
    ann.call("room.leave", room="lobby")
    world.advance(IDLE_ROOM_S - 2)
    assert "cs.room" in stored(world)
    world.advance(4)
    assert not {"cs.room", "cs.room.event", "cs.member"} & stored(world)


def test_member_lists_are_paginated() -> None:
    names = [f"user{number}" for number in range(10)]
    assert page_of(names, "", 4) == (["user0", "user1", "user2", "user3"], True)
    assert page_of(names, "user7", 4) == (["user8", "user9"], False)
    assert page_of([], "", 4) == ([], False)


def test_a_page_of_long_names_is_within_the_limit_of_a_message() -> None:
    names = [f"{number:03}" + "é" * 252 for number in range(200)]
    seen: list[str] = []
    more = True
    while more:
        page, more = page_of(names, seen[-1] if seen else "", 1_000)
        assert 0 < sum(len(name.encode()) for name in page) <= ROOM_WHO_BYTES
        seen += page
    assert seen == names


def test_only_plugins_let_users_into_closed_rooms_and_speak_there() -> None:
    """Otherwise a player whom the chat refuses would use its room without it."""
    plugin = Plugin("chat", version="1")

    @plugin.method("chat.enter")
    def enter(ctx: Context, me: Object) -> None:
        ctx.room("lobby").join(me)

    @plugin.method("chat.say")
    def say(ctx: Context, me: Object, text: str) -> None:
        ctx.room("lobby").send(text=text)

    world = TestWorld([plugin])
    ann = world.login("ann")
    refused = ann.call("room.join", room="lobby", history=9)
    assert refused["error"] == "forbidden" and "[rooms] in cluster.toml" in refused["reason"]
    ann.call("chat.enter")
    ann.call("chat.say", text="hi")
    assert [event["text"] for event in of_room(ann, "room.message")] == ["hi"]
    for fields in ({"msg": "room.send", "from": "admin"}, {"msg": "room.update", "key": "x", "value": 1}):
        msg = str(fields.pop("msg"))
        assert ann.call(msg, room="lobby", **fields)["error"] == "forbidden"
    assert ann.call("room.join", room="lobby")["status"] == 0, "the client can take over what the plugin did"
    assert ann.call("room.who", room="lobby")["members"] == ["ann"]
    assert ann.call("room.leave", room="lobby")["status"] == 0
    ann.join("drill-1")
    assert ann.call("room.send", room="drill-1")["status"] == 0, "operators can try out every game"


def test_the_first_plugin_closes_undeclared_rooms() -> None:
    world = TestWorld([])
    ann = world.login("ann")
    ann.join("lobby")
    world.use([Plugin("game", version="1")])
    assert ann.call("room.join", room="team:red")["error"] == "forbidden"
