"""`Presence`: friend lists and online status."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Plugin
from connserver.parts import Presence
from partition.testing import TestWorld
from partition.testing.client import Client


@pytest.fixture
def world() -> TestWorld:
    plugin = Plugin("game", version="1")
    Presence(plugin, "friends")
    return TestWorld([plugin], partitions=3)


def friends(client: Client) -> dict[str, Any]:
    return {friend["name"]: friend["online"] for friend in client.call("friends.list")["friends"]}  # type: ignore[index,union-attr,call-overload,misc]


def changes(client: Client) -> list[tuple[Any, Any]]:
    return [
        (event["name"], event["online"]) for event in client.events() if event["msg"] == "friends.changed"
    ]


def test_a_friendship_must_be_mutual(world: TestWorld) -> None:
    ann = world.login("ann")
    bob = world.login("bob the 2nd", apart_from=ann)
    assert ann.call("friends.add", name=bob.user)["online"] is None
    assert friends(ann) == {bob.user: None} and friends(bob) == {}
    assert bob.call("friends.add", name="ann")["online"] is True
    assert friends(ann) == {bob.user: True} and friends(bob) == {"ann": True}
    assert changes(ann) == [(bob.user, True)]
    assert ann.call("friends.add", name="nobody")["error"] == "not_found"
    assert friends(ann) == {bob.user: True}
    world.check()


def test_friends_are_notified_of_connects_and_disconnects(world: TestWorld) -> None:
    ann, bob, eve = world.login("ann"), world.login("bob"), world.login("eve")
    ann.call("friends.add", name="bob")
    bob.call("friends.add", name="ann")
    eve.call("friends.add", name="ann")  # ann does not know her
    changes(bob)
    world.drop(ann)
    assert changes(bob) == [("ann", False)]
    world.resume(ann)
    assert changes(bob) == [("ann", True)]
    ann.call("logout")
    assert changes(bob) == [("ann", False)]
    world.login("ann")
    assert changes(bob) == [("ann", True)]
    assert changes(eve) == []


def test_friends_learn_when_a_connected_session_expires(world: TestWorld) -> None:
    for group in world._cluster.groups:
        group.sessions._max_age_s = 60
    ann = world.login("ann")
    world.advance(30)
    bob = world.login("bob")
    ann.call("friends.add", name="bob")
    bob.call("friends.add", name="ann")
    world.advance(31)
    assert ann.closed and friends(bob) == {"ann": False}


def test_a_removed_friend_gets_no_status_updates(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ann.call("friends.add", name="bob")
    bob.call("friends.add", name="ann")
    ann.call("friends.remove", name="bob")
    assert friends(ann) == {} and friends(bob) == {"ann": None}
    changes(bob)
    world.drop(ann)
    assert changes(bob) == []


def test_a_crash_leaves_both_friend_lists_consistent(world: TestWorld) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ann.call("friends.add", name="bob")
    for step in world.steps_of(lambda: bob.call("friends.add", name="ann")):
        assert (friends(ann), friends(bob)) == ({"bob": True}, {"ann": True}), step
    world.check()
