"""The part `Relay`. tests/clients/test_godot_relay.py tests it together with Godot."""

from __future__ import annotations

import zlib
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.parts import Relay
from connserver.parts.relay import HOST_ANSWER_S, MAX_DATAGRAM_BYTES
from connserver.testing import Client, TestWorld
from partition.features.rooms.search import MAX_REFUSALS
from partition.kernel.turn import Turn, TurnBuilder, without_volatile


def new_plugin(players: int = 4) -> Plugin:
    plugin = Plugin("game", "1", edition=2027)
    Relay(plugin, "relay", players=players)

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    return plugin


class Match:
    """A public match of a host, Ann as peer 2 and Bob as peer 3."""

    def __init__(self) -> None:
        self.world = TestWorld([new_plugin()], partitions=2)
        self.host, self.ann, self.bob = map(self.world.login, ("host", "ann", "bob"))
        self.room = self.host.join("relay")
        for peer, client in enumerate((self.host, self.ann, self.bob), start=1):
            assert self.connect(client, peer) == peer
        self.host.call("relay.admit", room=self.room)

    def connect(self, client: Client, peer: int, **fields: Any) -> Any:
        self.world.advance(0.6)  # for the rate limit
        reply = client.call("relay.connect", room=client.join(self.room), peer=peer, **fields)
        return reply.get("code", reply["error"]) if reply["status"] else reply["peer"]

    def to_host(self, client: Client, peer: int, data: bytes = b"up") -> None:
        client.input("relay.to_host", room=self.room, peer=peer, data=data)

    def to_clients(self, client: Client, sizes: dict[str, int], data: bytes) -> None:
        client.input("relay.to_clients", room=self.room, sizes=sizes, data=zlib.compress(data))

    def is_found(self) -> bool:
        seeker = self.world.login("seeker")
        room = seeker.join("relay")
        seeker.call("room.leave", room=room)
        return room == self.room


@pytest.fixture
def match() -> Match:
    return Match()


def datagrams(client: Client) -> list[tuple[int, bytes]]:
    return [(event["peer"], event["data"]) for event in client.events() if event["msg"] == "room.datagram"]


def test_datagrams_reach_only_their_receivers_and_are_not_logged(
    match: Match, monkeypatch: pytest.MonkeyPatch
) -> None:
    turns: list[Turn] = []
    finish = TurnBuilder.finish

    def record(builder: TurnBuilder) -> Turn:
        turns.append(finish(builder))
        return turns[-1]

    monkeypatch.setattr(TurnBuilder, "finish", record)
    match.to_host(match.ann, 2)
    match.to_clients(match.host, {"3": 1, "9": 1, "2": 2}, b"b-aa")
    assert datagrams(match.host) == [(2, b"up")]
    assert datagrams(match.ann) == [(2, b"aa")]
    assert datagrams(match.bob) == [(3, b"b")]
    assert {turn.entry is None for turn in turns} == {True}
    assert not any(without_volatile(batch) for turn in turns for batch in turn.outputs)


def test_a_peer_cannot_act_as_another(match: Match) -> None:
    match.to_host(match.ann, 3)
    match.to_clients(match.ann, {"3": 1}, b"x")
    assert not datagrams(match.host)
    assert not datagrams(match.bob)
    assert match.ann.call("relay.remove", room=match.room, peer=3)["code"] == "wrong_peer"
    assert match.ann.call("relay.admit", room=match.room)["code"] == "wrong_peer"
    assert match.connect(match.ann, 1) == "bad_argument"
    assert match.connect(match.ann, 5, role="host") == "has_host"
    assert match.connect(match.ann, 3) == "taken"
    match.host.call("relay.remove", room=match.room, peer=3)
    assert match.connect(match.ann, 3) == "taken"
    assert match.host.shared(match.room)["peers"] == {"1": "host", "2": "ann"}


def test_oversized_and_malformed_data_is_dropped(match: Match) -> None:
    too_large = bytes(MAX_DATAGRAM_BYTES + 1)
    match.to_host(match.ann, 2, too_large)
    match.to_clients(match.host, {"2": len(too_large)}, too_large)
    match.to_clients(match.host, dict.fromkeys("2345678", 2_500), bytes(17_500))
    match.to_clients(match.host, {"2": 1}, bytes(1_000_000))
    match.to_clients(match.host, {"2": 2, "3": -1}, b"x")
    match.host.input("relay.to_clients", room=match.room, sizes={"2": 1}, data=b"not zlib")
    assert not datagrams(match.host)
    assert not datagrams(match.ann)
    match.world.check()


def test_a_restarted_client_replaces_its_peer(match: Match) -> None:
    again = match.world.login("ann")
    assert match.connect(again, 4) == 4
    match.to_host(match.ann, 2)
    match.to_host(match.ann, 4)
    match.to_clients(match.host, {"2": 1, "4": 1}, b"on")
    assert not datagrams(match.host)
    assert not datagrams(match.ann)
    assert datagrams(again) == [(4, b"n")]


def test_a_restarted_host_ends_its_match_only_by_searching(match: Match) -> None:
    again = match.world.login("host")
    assert match.connect(again, 4, role="client") == "is_host"
    assert match.connect(again, 4) == 0
    assert not match.world.all("relay")


def test_an_erased_client_leaves_and_an_erased_host_ends_the_match(match: Match) -> None:
    match.ann.call("game.erase")
    assert "ann" not in str(match.world.all("relay"))
    match.host.call("game.erase")
    assert match.bob.events()[-1] == {"msg": "room.left", "room": match.room, "reason": "closed"}
    match.world.check()


def test_peers_and_the_lock_survive_a_reload_and_a_restart(match: Match) -> None:
    match.host.call("relay.admit", room=match.room, is_locked=True)
    match.world.use([new_plugin(players=5)])
    match.world.restart(1)
    match.to_host(match.ann, 2)
    assert datagrams(match.host) == [(2, b"up")]
    assert match.connect(match.world.login("cy"), 4) == "locked"
    assert not match.is_found()
    match.host.call("relay.admit", room=match.room, is_locked=False)
    assert match.is_found()


def test_locked_matches_do_not_hide_an_open_one() -> None:
    world = TestWorld([new_plugin()])
    for number in range(MAX_REFUSALS + 1):
        host = world.login(f"host{number}")
        room = host.join("relay")
        assert host.call("relay.connect", room=room, peer=2)["peer"] == 1
        host.call("relay.admit", room=room, is_locked=number < MAX_REFUSALS)
    assert world.login("ann").join("relay") == room


def test_matchmaking_avoids_a_host_that_is_offline_or_frozen(match: Match) -> None:
    match.world.drop(match.host)
    assert not match.is_found()
    match.world.resume(match.host)
    match.world.advance(HOST_ANSWER_S + 1)
    assert match.is_found()
    match.connect(match.ann, 4)
    match.world.advance(HOST_ANSWER_S + 1)
    assert not match.is_found()
    match.host.call("relay.admit", room=match.room)
    assert match.is_found()
