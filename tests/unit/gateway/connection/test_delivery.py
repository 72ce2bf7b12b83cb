"""Payloads for many clients, and what a slow client gets instead of everything."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.errors import WireError
from connserver.limits import ROOM_STATE_BYTES, Limits
from connserver.protocol import encodings
from connserver.protocol.encodings import Encoding, decode
from connserver.protocol.model import Message, Siblings, Value, pack
from gateway.connection import delivery
from gateway.connection.delivery import BURST_BYTES, Broadcast, LatestChanges


def state(room: str, t: float, *changes: tuple[str, str, Value]) -> Message:
    listed: list[Value] = [{"from": who, "key": key, "value": value} for who, key, value in changes]
    return {"msg": "room.state", "room": room, "t": t, "changes": listed}


def keep(latest: LatestChanges, message: Message) -> bool:
    kept = latest.keep(Broadcast(pack(message)))
    latest.check_invariants()
    return kept


def test_a_broadcast_is_encoded_once_for_each_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[int] = []

    def counting(encoding: int, message: Message) -> bytes:
        made.append(encoding)
        return encodings.encode(encoding, message)

    monkeypatch.setattr(delivery, "encode", counting)
    message: Message = {"msg": "room.message", "room": "a", "text": "hi & bye", "n": 3}
    broadcast = Broadcast(pack(message))
    for _ in range(100):
        for encoding in Encoding:
            assert broadcast.encoded(encoding)
    assert sorted(made) == sorted(Encoding)
    assert decode(Encoding.JSON, broadcast.encoded(Encoding.JSON), Limits()) == message
    assert broadcast.message == message


def test_a_broadcast_that_is_not_a_message_is_refused() -> None:
    for body in (b"", b"\xc1", pack({"a": 1})[:-1], b"\x01", b"\x81\x01\x02"):
        with pytest.raises(WireError):
            Broadcast(body).encoded(Encoding.JSON)


def test_repeated_xml_elements_are_sent_as_such() -> None:
    message: Message = {"msg": "ping", "status": 0, "tag": Siblings(["a", "b"])}
    assert Broadcast(pack(message)).message == message


def test_a_slow_client_gets_the_latest_of_each_volatile_value() -> None:
    latest = LatestChanges()
    keep(latest, state("a", 1.0, ("ann", "pos", 1), ("bob", "pos", 5)))
    keep(latest, state("b", 1.0, ("ann", "mood", "fine")))
    keep(latest, state("a", 2.0, ("ann", "pos", 2), ("ann", "hat", "red")))
    keep(latest, state("a", 3.0, ("bob", "pos", None)))
    kept: dict[Any, Message] = {message["room"]: message for message in latest.take()}
    assert kept["a"] == state("a", 3.0, ("ann", "pos", 2), ("bob", "pos", None), ("ann", "hat", "red"))
    assert kept["b"] == state("b", 1.0, ("ann", "mood", "fine"))
    assert latest.take() == []


def test_a_slow_client_gets_the_latest_events_of_a_world() -> None:
    latest = LatestChanges()
    for number in range(300):
        keep(latest, {"msg": "room.shared", "room": "realm:a", "events": [["said", number]]})
        keep(latest, {"msg": "room.shared", "room": "realm:a"})
    assert [frame["events"] for frame in latest.take()] == [[["said", number] for number in range(44, 300)]]


def test_a_slow_client_gets_only_the_patches_that_still_matter() -> None:
    latest = LatestChanges()
    frames: list[Message] = [
        {"tiles": [[0, 0, 32, "left behind"], [33, 0, 1, "covered"]]},
        {"tiles": [[32, 0, 32, "chunk"], [32, 0, 1, "replaced"]], "window": [1, 0, 2, 0]},
        {"tiles": [[32, 0, 1, "tile"]]},
        {},
    ]
    for fields in frames:
        keep(latest, {"msg": "room.shared", "room": "realm:a", **fields})
    (frame,) = latest.take()
    assert frame["tiles"] == [[32, 0, 32, "chunk"], [32, 0, 1, "tile"]] and frame["window"] == [1, 0, 2, 0]


def test_the_kept_values_are_not_shared_between_clients() -> None:
    broadcast = Broadcast(pack(state("a", 1.0, ("ann", "pos", 1))))
    first, second = LatestChanges(), LatestChanges()
    first.keep(broadcast)
    second.keep(broadcast)
    keep(first, state("a", 2.0, ("ann", "pos", 2)))
    assert second.take() == [state("a", 1.0, ("ann", "pos", 1))]


VALUES = st.dictionaries(
    st.tuples(st.sampled_from(["ann", "bob"]), st.sampled_from(["pos", "hat"])),
    st.none() | st.integers(0, 3) | st.dictionaries(st.sampled_from("xy"), st.integers(0, 3)),
)


def see(client: dict[Any, Any], message: Any) -> None:
    """What a client does with a `room.state`."""
    if message.get("all"):
        for place in [place for place in client if place[0] == message["room"]]:
            del client[place]
    for change in message["changes"]:
        client[message["room"], change["from"], change["key"]] = change["value"]


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["a", "b"]), st.booleans(), VALUES)))
def test_a_blocked_client_ends_with_the_values_of_the_others(ticks: list[Any]) -> None:
    latest = LatestChanges()
    other: dict[Any, Any] = {("a", "ann", "pos"): 1, ("b", "bob", "hat"): 1}
    blocked = dict(other)
    for t, (room, whole, values) in enumerate(ticks):
        message = state(room, t, *((*name, value) for name, value in values.items()))
        message |= {"all": True} if whole else {}
        keep(latest, message)
        see(other, message)
    for message in latest.take():
        see(blocked, message)
    assert blocked == other


@pytest.mark.slow
def test_values_of_busy_rooms_are_all_kept() -> None:
    latest = LatestChanges()
    for t in (1.0, 2.0):
        for first in range(0, 3_000, 500):
            players = [(f"player{number}", "pos", t) for number in range(first, first + 500)]
            whole: Message = {"all": True} if first == 0 else {}
            assert keep(latest, state("busy", t, *players) | whole)
    for number in range(500):
        assert keep(latest, state(f"room{number}", 1.0, ("ann", "pos", number)))
    timed_out = latest.take()
    busy: list[Any] = [message for message in timed_out if message["room"] == "busy"]
    assert len(timed_out) == len(busy) + 500
    assert [message.get("all", False) for message in busy] == [True] + [False] * (len(busy) - 1)
    assert all(len(pack(message)) < ROOM_STATE_BYTES + 100 for message in busy)
    values = {change["from"]: change["value"] for message in busy for change in message["changes"]}
    assert values == {f"player{number}": 2.0 for number in range(3_000)}


def test_kept_values_are_limited() -> None:
    latest = LatestChanges()
    values = [("ann", f"key{number}", "x" * 8_000) for number in range(64)]
    rooms = BURST_BYTES // (64 * 8_192)
    for room in range(rooms):
        assert keep(latest, state(f"room{room}", 1.0, *values))
    for t in range(2, 20):  # newer values take the place of older ones
        assert keep(latest, state("room0", t, *values))
    assert not all(keep(latest, state(f"late{number}", 1.0, *values)) for number in range(rooms // 4 + 1))
    assert latest.take() == []


def moved(**fields: Value) -> Message:
    return {"msg": "room.shared", "room": "a", **fields}


def test_a_blocked_client_gets_one_message_with_all_changes_of_fast_fields() -> None:
    latest = LatestChanges()
    assert keep(latest, moved(t=1.0, set={"pawns": {"ann": {"x": 1}, "bob": {"x": 1}}}))
    assert keep(latest, moved(t=2.0, gone=[["pawns", "bob"]], set={"pawns": {"ann": {"y": 2}}}))
    expected = moved(t=2.0, gone=[["pawns", "bob"]], set={"pawns": {"ann": {"x": 1, "y": 2}}})
    assert latest.take() == [expected]
    assert keep(latest, moved(t=3.0, set={"pawns": {"ann": {"x": 3}}}))
    latest.drop_outdated(Broadcast(pack(moved(all=True, set={"pawns": {"ann": {"x": 4}}}))))
    assert latest.take() == []
