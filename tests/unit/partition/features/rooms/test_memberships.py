"""Overlapping joins, leaves, disconnects, kicks, reloads and crashes, with arbitrary message delays."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from connserver.protocol.ids import named_id
from connserver.protocol.watch_rooms import room_id
from partition.loading.assembly import assemble
from tests.support.memberships import ROOMS, Evening, plugin
from tests.support.partition_mesh import Mesh, Player
from tests.support.screens import Screen


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("seed", range(16))
def test_rooms_and_sessions_agree_on_memberships(seed: int) -> None:
    evening = Evening(seed)
    for _ in range(8):
        for number in range(12):
            evening.act()
            if number % 4 == 0:
                evening.lock()
        evening.end()
        evening.check()
    assert not evening.mesh.incidents, evening.mesh.incidents[0]


def ask_all(mesh: Mesh, player: Player, *requests: tuple[str, str]) -> list[dict[str, Any]]:
    """Send requests at once; returns the replies."""
    numbers = [mesh.ask(player, msg, room=room) for msg, room in requests]
    mesh.drain()
    return [player.replies[number] for number in numbers]


@pytest.mark.parametrize("seed", range(5))
def test_two_joins_at_once_are_one_membership(seed: int) -> None:
    mesh = Mesh(assemble([plugin]), 3, seed)
    waiting, hasty = mesh.enter("ann"), mesh.enter("bob")
    ask_all(mesh, waiting, ("room.join", "duel"))
    first, second = ask_all(mesh, hasty, ("room.join", "duel"), ("room.join", "duel"))
    assert first["room"] == second["room"] and list(hasty.rooms) == list(waiting.rooms)


@pytest.mark.parametrize("room", ROOMS)
def test_the_latest_join_or_leave_wins(room: str) -> None:
    for seed in range(5):
        mesh = Mesh(assemble([plugin]), 3, seed)
        player = mesh.enter("ann")
        ask_all(mesh, player, ("room.join", room), ("room.leave", room))
        assert player.rooms == {}
        assert not any(room.users for group in mesh.members for room in group.rooms.all())
        ask_all(mesh, player, ("room.join", room), ("room.leave", room), ("room.join", room))
        assert len(player.rooms) == 1
        assert sum(len(room.users) for group in mesh.members for room in group.rooms.all()) == 1


def remote_room(mesh: Mesh, player: Player) -> tuple[str, int]:
    """Return a room with shared state outside the player's group, and the group of that room."""
    home = mesh.ranges.of(named_id("user", player.user))
    names = (f"club:{number}" for number in range(100))
    room = next(name for name in names if mesh.ranges.of(room_id(name)) != home)
    return room, mesh.ranges.of(room_id(room))


def test_the_reply_to_a_repeated_leave_does_not_overtake_the_rooms_state() -> None:
    mesh = Mesh(assemble([plugin]), 3, 0)
    player = mesh.enter("ann")
    room, group = remote_room(mesh, player)
    ask_all(mesh, player, ("room.join", room))
    assert room in player.rooms

    def deliver_all_but_the_rooms_outputs() -> None:
        while mesh.deliver():
            delayed.extend(mesh.waiting.pop((group, -1), ()))

    delayed: deque[Any] = deque()
    mesh.resume(player)  # the room sends its full state
    leave = mesh.ask(player, "room.leave", room=room)
    deliver_all_but_the_rooms_outputs()
    mesh._repeat(player, is_bound=True)
    deliver_all_but_the_rooms_outputs()
    mesh.waiting[group, -1] = delayed
    mesh.drain()
    assert player.replies[leave]["status"] == 0
    assert player.rooms == {}


def test_a_repeated_leave_does_not_end_a_later_membership() -> None:
    mesh = Mesh(assemble([plugin]), 3, 0)
    player = mesh.enter("ann")
    room, group = remote_room(mesh, player)
    _, left, _ = ask_all(mesh, player, ("room.join", room), ("room.leave", room), ("room.join", room))
    del player.replies[left["id"]]
    player.asked[left["id"]] = {"msg": "room.leave", "id": left["id"], "room": room}
    mesh.resume(player)
    mesh.drain()
    assert player.replies[left["id"]] == left
    assert [len(each.users) for each in mesh.members[group].rooms.all()] == [1]


def kick_during_a_cut(seed: int) -> None:
    """Kick a player, who joins again, loses the connection and resumes, in any order."""
    mesh = Mesh(assemble([plugin]), 3, seed)
    dice = mesh.dice
    host, kicked = (Screen(mesh, f"{name}{dice.randrange(5)}") for name in ("ann", "bob"))
    name = f"club:{dice.randrange(5)}"
    host.join(name)
    room = kicked.join(name)
    steps = dice.sample(["cut", "kick", "join"], 3)
    steps.insert(dice.randrange(steps.index("cut") + 1, 4), "resume")
    for step in steps:
        match step:
            case "cut":
                kicked.is_deaf = True
                if dice.random() < 0.5:
                    mesh.drop(kicked)
            case "kick":
                host.start("table.kick", room=name, name=kicked.user)
            case "join":
                kicked.start("room.join", room=name)
            case "resume":
                kicked.begin_resume()
        for _ in range(dice.randrange(7)):
            mesh.deliver()
    mesh.drain()
    assert kicked.seen[room][-1:] == ["removed"], seed
    assert not kicked.rooms, seed
    assert not list(kicked.session.calls), seed


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("first_seed", range(0, 200, 25))
def test_a_kicked_player_whose_further_join_is_refused_learns_of_the_removal(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 25):
        kick_during_a_cut(seed)
