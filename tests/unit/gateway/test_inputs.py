"""Inputs on their way through a gateway: framing, routing, limits and timing."""

from __future__ import annotations

import json
from math import copysign
from pathlib import Path
from typing import Any

import msgpack
import pytest
from websockets.frames import Frame, Opcode

from connserver.cluster.messages import GatewayAdvice, RequestKind
from connserver.cluster.messages.clocks import MAX_SLEW_RATE, ClockReading
from connserver.protocol.ids import Groups, named_id
from connserver.system import HAS_RECEIVE_LOW_WATER
from gateway import input_router, worker_link
from gateway.connection.input_frames import MAX_INPUT_BYTES, WAKE_BYTES
from gateway.input_schedule import MARGIN_S
from tests.support.gateway_harness import PERIOD_S, Harness, line

INPUT, CALL, REJECTED = RequestKind.INPUT, RequestKind.CALL, RequestKind.REJECTED
PADDING = [" " * WAKE_BYTES]
UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: connserver.v1.%b\r\n\r\n"
)


@pytest.fixture
def world(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


def json_frame(message: object) -> bytes:
    return Frame(Opcode.TEXT, json.dumps(message).encode()).serialize(mask=True)


def packed_frame(message: object) -> bytes:
    return Frame(Opcode.BINARY, msgpack.packb(message)).serialize(mask=True)


@pytest.mark.slow(after=5)
@pytest.mark.parametrize("read_bytes", [1, 7, 100, 100_000])
@pytest.mark.parametrize("hello", [{}, {"numbers": True, "unread_bytes": 16_384}])
@pytest.mark.parametrize("subprotocol", [b"", b"json", b"msgpack"])
def test_inputs_pass_unchanged_and_in_order_with_calls(
    world: Harness, subprotocol: bytes, hello: dict[str, Any], read_bytes: int
) -> None:
    framed = {b"": line, b"json": json_frame, b"msgpack": packed_frame}[subprotocol]
    client, _ = world.connect()
    if subprotocol:
        client.data_received(UPGRADE % subprotocol)
    world.log_in(client, framed, **hello)
    inputs = [[*world.input(number=number), 1.5] for number in range(1, 151)]
    data = b"".join(map(framed, [*inputs[:2], {"msg": "buy", "id": 1}, PADDING, *inputs[2:]]))
    for start in range(0, len(data), read_bytes):
        client.data_received(data[start : start + read_bytes])
        world.loop.run()
    rows = world.workers[0].take()
    assert [row.kind for row in rows] == [INPUT, INPUT, CALL] + [INPUT] * 148
    encoded = msgpack.packb if subprotocol == b"msgpack" else lambda frame: json.dumps(frame).encode()
    assert [row.body for row in rows if row.kind == INPUT] == [encoded(frame) for frame in inputs]
    assert len({row.sequence for row in rows}) == len(rows)
    assert ("connserver_gateway_inputs_total", (), 150) in world.gateway.metrics()


@pytest.mark.parametrize(
    ("frame", "error"),
    [
        (b"[]", "bad_message"),
        (b'[" "]', "bad_message"),
        (b'["%b"]' % (b"x" * WAKE_BYTES), "bad_message"),
        (b'["m",0,"go",{}]', "bad_message"),
        (b'["m",-1,"go",{}]', "bad_message"),
        (b'["m",1,"go"]', "bad_message"),
        (b'["m",1,"go",{},"now"]', "bad_message"),
        (b'["\xff",1,"go",{}]', "bad_message"),
        (b'["%b",1,"go",{}]' % (b"m" * 129), "bad_message"),
        (b'["m",1,"go",' + b"[" * 4_000, "bad_message"),
        (b'["m",1,"go",{"x":"%b"}]' % (b"x" * MAX_INPUT_BYTES), "too_large"),
    ],
    ids=lambda value: repr(value[:20]),
)
def test_a_malformed_list_is_rejected_and_the_next_input_passes(
    world: Harness, frame: bytes, error: str
) -> None:
    client, _ = world.player()
    client.data_received(frame + b"\n" + line(world.input()))
    rejection, following = world.workers[0].take()
    assert (rejection.kind, msgpack.unpackb(rejection.body)["error"]) == (REJECTED, error)
    assert following.kind == INPUT


def test_before_the_login_padding_is_ignored_and_inputs_are_rejected(world: Harness) -> None:
    client, wire = world.connect()
    client.data_received(line({"msg": "hello", "padding": True}) + line(PADDING) + line(world.input()))
    world.loop.run()
    hello, rejection = wire.messages()
    assert hello.get("wake_bytes") == (WAKE_BYTES if HAS_RECEIVE_LOW_WATER else None)
    assert rejection["error"] == "bad_message" and not world.workers[0].take()


@pytest.mark.parametrize("is_dev", [False, True])
def test_hello_has_only_the_fields_that_apply(world: Harness, is_dev: bool) -> None:
    assert not world.gateway.context.is_dev
    world.gateway.context.is_dev = is_dev
    client, wire = world.connect()
    client.data_received(line({"msg": "hello"}))
    world.loop.run()
    (hello,) = wire.messages()
    assert "wake_bytes" not in hello and hello.get("dev") is (True if is_dev else None)


def test_inputs_count_against_the_message_rate_and_padding_does_not(tmp_path: Path) -> None:
    world = Harness(tmp_path, "[limits]\nmessages_per_s = 10\nburst = 1")
    client, _ = world.player()
    world.loop.run(1.0)
    client.data_received(line(PADDING) * 5)
    client.data_received(line(world.input()) * 30)
    assert len(world.workers[0].take()) == 10
    world.loop.run(1.05)
    assert len(world.workers[0].take()) == 10


def test_inputs_count_against_the_byte_rate(tmp_path: Path) -> None:
    world = Harness(tmp_path, "[limits]\nbytes_per_s = 65536\nburst = 1")
    client, _ = world.player()
    for _ in range(20):
        client.data_received(line([world.rooms[0], 1, "go", {"x": "x" * 4_000}]))
    assert len(world.workers[0].take()) == 17


def test_an_input_goes_to_the_group_of_its_room_also_after_a_split(world: Harness) -> None:
    client, _ = world.player()
    before = world.gateway.context.groups
    after = Groups((*before.firsts, 49_152))
    room = next(name for n in range(99) if after.of(named_id("room", name := f"m:{n}")) == 2)
    client.data_received(line([room, 1, "go", {}]))
    assert [len(world.workers[group].take()) for group in range(2)] == [0, 1]
    world.gateway.update_groups(after)
    world.start_worker(2)
    client.data_received(line([room, 2, "go", {}]))
    assert [len(world.workers[group].take()) for group in range(3)] == [0, 0, 1]


def test_invented_room_names_do_not_grow_the_cache(world: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_router, "MAX_CACHED_ROOMS", 8)
    client, _ = world.player()
    for number in range(50):
        client.data_received(line([f"r{number}", 1, "go", {}]))
    assert 0 < len(world.gateway.inputs._routes) <= 8


def test_inputs_are_neither_kept_nor_resent(world: Harness) -> None:
    client, _ = world.player()
    client.data_received(line(world.input()) + line({"msg": "buy"}))
    world.route(0, "electing")
    client.data_received(line(world.input(number=2)))
    world.start_worker(0)
    assert [row.kind for row in world.workers[0].take()] == [RequestKind.RESUME, CALL]
    assert ("connserver_gateway_dropped_inputs_total", (), 1) in world.gateway.metrics()


@pytest.mark.parametrize(("limit", "value"), [("INPUT_BACKLOG_BYTES", 500), ("INPUT_BACKLOG_MESSAGES", 10)])
def test_a_worker_that_is_behind_gets_calls_but_no_more_inputs(
    world: Harness, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(worker_link, limit, value)
    (client, _), worker = world.player(), world.workers[0]
    worker.is_stuck = True
    for _ in range(100):
        client.data_received(line(world.input()))
        world.loop.run()
    assert 5 <= len(worker.take()) <= 15
    worker.is_stuck = False
    client.data_received(line({"msg": "buy"}))
    assert [row.kind for row in worker.take()] == [CALL]
    client.data_received(line(world.input()))
    assert [row.kind for row in worker.take()] == [INPUT]


def test_a_busy_gateway_forwards_inputs_just_before_their_tick(world: Harness) -> None:
    (client, _), worker = world.player(), world.workers[0]
    stop = world.keep_busy()
    tick = world.loop.now - 0.001 + PERIOD_S
    for _ in range(3):
        client.data_received(line(world.input()))
        world.loop.run(0.02)
    assert [row.at for row in worker.take()] == [pytest.approx(tick - MARGIN_S, abs=1e-6)] * 3
    stop()
    world.loop.run(1.0)
    client.data_received(line(world.input()))
    assert len(worker.take()) == 1, "with few inputs, each is forwarded at once"


@pytest.mark.parametrize("step_s", [3_600.02, -3_600.02])
def test_inputs_stay_in_phase_with_the_ticks_after_a_step_of_the_system_clock(
    world: Harness, step_s: float
) -> None:
    world.keep_busy()
    stepped_at, world.loop.clock_step_s = world.loop.now, step_s
    reading = ClockReading(0.0, world.loop.wall(), world.loop.wall(), stepped_at)
    world.gateway.advised(GatewayAdvice("", "", clock=reading))
    world.loop.run(0.2)
    world.workers[1].take()
    world.loop.run(2.0)
    rounds = {row.at for row in world.workers[1].take()}
    worker_times = [at + copysign(MAX_SLEW_RATE, step_s) * (at - stepped_at) for at in rounds]
    assert len(rounds) >= 38
    assert all(0 < -time % PERIOD_S < 2 * MARGIN_S for time in worker_times)
    assert len({time // PERIOD_S for time in worker_times}) == len(rounds), "one round for each tick"


def test_an_input_without_a_tick_does_not_wait(world: Harness) -> None:
    client, _ = world.player()
    world.keep_busy()
    client.data_received(line(world.input(method="poke")))
    assert len(world.workers[0].take()) == 1


def test_a_call_flushes_the_inputs_before_it(world: Harness) -> None:
    client, _ = world.player()
    world.keep_busy()
    client.data_received(line(world.input(1)))
    assert client.number not in [row.connection for row in world.workers[1].take()]
    client.data_received(line({"msg": "buy"}))
    assert client.number in [row.connection for row in world.workers[1].take()]
    assert [row.kind for row in world.workers[0].take()] == [CALL]


def test_calls_and_logins_never_wait_for_a_timer(world: Harness) -> None:
    players = [world.player()[0] for _ in range(3)]
    world.keep_busy()
    for client in players:
        client.data_received(line({"msg": "room.send", "room": "lobby"}))
        assert len(world.workers[0].take()) == 1
    for _ in range(3):
        world.connect()[0].data_received(line({"msg": "login", "user": world._user}))
        assert len(world.workers[0].take()) == 1
