"""The full states that follow a reload reach every client, whatever interrupts them."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from connserver import Object, Plugin, RoomObject, shared
from partition.features.sync import outdated_states
from partition.testing import TestWorld


def crash(world: TestWorld) -> None:
    world._cluster._crash(0, [])


INTERRUPTIONS = {
    "nothing": lambda world: None,
    "crash": crash,
    "split": lambda world: world._cluster.split(0),
}


def game(gold: int, seats: int) -> Plugin:
    plugin = Plugin("game", "1")
    player = {"__annotations__": {"gold": int}, "gold": shared(gold)}
    table = {"__annotations__": {"seats": int}, "seats": shared(seats)}
    plugin.kind("player", user=True)(type("Player", (Object,), player if gold else {}))
    plugin.room("table", members=(1, 1))(type("Table", (RoomObject,), table if seats else {}))
    return plugin


@pytest.mark.parametrize("interrupt", INTERRUPTIONS.values(), ids=INTERRUPTIONS)
@pytest.mark.parametrize("has_two_reloads", [False, True])
def test_every_client_gets_the_new_fields(
    interrupt: Callable[[TestWorld], None], has_two_reloads: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outdated_states, "REFRESHED_PER_TICK", 1)
    world = TestWorld([game(gold=0, seats=0)], groups=1)
    clients = [world.login(f"player{number}") for number in range(8)]
    rooms = [client.join("table") for client in clients]
    if has_two_reloads:
        world.use([game(gold=0, seats=4)])
    world.use([game(gold=7, seats=4)])
    assert not all(client.shared(room) for client, room in zip(clients, rooms, strict=True))
    interrupt(world)
    world.advance(2)
    for client, room in zip(clients, rooms, strict=True):
        assert (client.shared(), client.shared(room)) == ({"gold": 7}, {"seats": 4})

    for client in clients:
        client.events()
    crash(world)
    world.advance(2)
    assert not any(client.events() for client in clients)


@pytest.mark.parametrize("is_restored", [False, True])
def test_rooms_and_sessions_may_end_during_a_refresh(
    is_restored: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outdated_states, "REFRESHED_PER_TICK", 1)
    world = TestWorld([game(gold=0, seats=0)], groups=1)
    clients = [world.login(f"player{number}") for number in range(8)]
    rooms = [client.join("table") for client in clients]
    world.use([game(gold=7, seats=4)])
    if is_restored:
        world.restore(world.backup())
    else:
        for client, room in zip(clients, rooms, strict=True):
            client.call("room.leave", room=room)
    world.advance(2)
    assert not world._cluster.groups[0].sync.outdated.has_work
    assert world.login("player7").shared() == {"gold": 7}
