"""The rate limit on joins and resumes throttles an attacker, but not ordinary clients."""

from __future__ import annotations

import pytest

from connserver import Plugin
from connserver.errors import ClientError
from connserver.limits import INITIAL_STATE_BURST_BYTES, INITIAL_STATE_BYTES_PER_S, REPLAY_BYTES, ROOM_HISTORY
from connserver.plugin import RoomObject, shared
from partition.testing import Client, TestWorld

plugin = Plugin("game", version="1")


@plugin.room("world")
class World(RoomObject):
    cells: str = shared("x" * 1_000_000)


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([plugin], open_rooms=True)


def fill(world: TestWorld, room: str, size: int) -> None:
    writer = world.login("writer")
    writer.join(room)
    for _ in range(ROOM_HISTORY):
        writer.call("room.send", room=room, text="x" * size)


def received(client: Client) -> int:
    return sum(len(str(event)) for event in client.events())


def join_and_leave(bob: Client, room: str) -> None:
    """Join and leave repeatedly, until a join is held."""
    with pytest.raises(TimeoutError):
        while True:
            bob.call("room.join", room=room, history=ROOM_HISTORY)
            bob.call("room.leave", room=room)


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("room", ["a", "b"])  # in another group than the user, and in the same
@pytest.mark.parametrize("seconds", [10, 20])
def test_repeated_joins_are_throttled(world: TestWorld, room: str, seconds: int) -> None:
    fill(world, room, 10_000)
    bob, size = world.login("bob"), 0
    for _ in range(seconds):
        join_and_leave(bob, room)
        size += received(bob)
        world.login("eve").join(room)
        world.advance(1)
    max_bytes = INITIAL_STATE_BURST_BYTES + seconds * INITIAL_STATE_BYTES_PER_S
    assert max_bytes / 2 < size < max_bytes + 2 * REPLAY_BYTES


def test_calls_behind_a_join_that_waits_run_once_and_in_order(world: TestWorld) -> None:
    fill(world, "a", 10_000)
    bob = world.login("bob")
    join_and_leave(bob, "a")
    with pytest.raises(TimeoutError):
        bob.call("room.send", room="a", text="next")
    world.drop(bob)
    with pytest.raises(ClientError, match="rate_limited"):
        world.resume(bob)
    world.advance(2 * REPLAY_BYTES / INITIAL_STATE_BYTES_PER_S)
    world.resume(bob)
    world.advance(10)
    assert not bob.unanswered and all(reply["status"] == 0 for reply in bob.replies.values())
    assert [event.get("text") for event in bob.events()].count("next") == 1


def test_nobody_has_a_burst_after_a_failover(world: TestWorld) -> None:
    fill(world, "a", 10_000)
    for group in world._cluster.groups:
        group.sync.initial_state_rates.begin(world.now)
    bob = world.login("bob")
    join_and_leave(bob, "a")
    assert received(bob) < 2 * REPLAY_BYTES
    world.advance(INITIAL_STATE_BURST_BYTES / INITIAL_STATE_BYTES_PER_S + 3)
    join_and_leave(bob, "a")
    assert received(bob) > 3 * REPLAY_BYTES


def test_joins_wait_while_the_log_is_behind(world: TestWorld) -> None:
    bob = world.login("bob")
    for group in world._cluster.groups:
        group.sync.initial_state_rates.uncommitted = lambda: 10_000_000
    with pytest.raises(TimeoutError):
        bob.join("a")
    for group in world._cluster.groups:
        group.sync.initial_state_rates.uncommitted = int
    world.advance(0.1)
    assert bob.call("room.send", room="a")["seq"] == 1


def test_repeated_resumes_are_refused(world: TestWorld) -> None:
    bob, count = world.login("bob"), 0
    bob.join("world")
    with pytest.raises(ClientError, match="rate_limited"):
        while count < 100:
            world.drop(bob)
            world.resume(bob)
            count += 1
    assert 7 <= count <= 9


def test_a_page_can_join_many_rooms_at_once(world: TestWorld) -> None:
    fill(world, "lobby", 400)
    bob = world.login("bob")
    for _ in range(50):
        bob.join("lobby", history=ROOM_HISTORY)
        bob.call("room.leave", room="lobby")
    assert received(bob) > 50 * ROOM_HISTORY * 400


def test_a_phone_can_resume_every_few_seconds(world: TestWorld) -> None:
    bob = world.login("bob")
    bob.join("world")
    for _ in range(40):
        world.drop(bob)
        world.advance(2)
        world.resume(bob)
        assert bob.connected
