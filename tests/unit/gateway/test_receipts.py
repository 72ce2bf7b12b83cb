"""Calls to fast methods that travel as inputs, and their replies."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgpack
import pytest

from connserver.cluster.messages import OutputKind, RequestKind
from gateway.input_router import SETTLING_S
from gateway.receipts import HOLD_S, TIMEOUT_S
from tests.support.gateway_harness import PERIOD_S, Harness, line

INPUT, CALL, RECEIVED = RequestKind.INPUT, RequestKind.CALL, OutputKind.RECEIVED
SUCCESS = {"msg": "go", "status": 0}
FAILURE = {"msg": "go", "status": 1, "error": "bad_argument", "reason": "x: must be a number"}


@pytest.fixture
def world(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


def steer(world: Harness, group: int = 0, **fields: Any) -> bytes:
    return line({"msg": "go", "room": world.rooms[group], "x": 1, **fields})


def kinds(world: Harness, group: int = 0) -> list[int]:
    return [row.kind for row in world.workers[group].take()]


def test_a_call_without_an_id_becomes_an_input_and_gets_one_reply(world: Harness) -> None:
    (client, wire), worker = world.player(), world.workers[0]
    client.data_received(steer(world) * 2)
    frames = [msgpack.unpackb(row.body) for row in worker.take() if row.kind == INPUT]
    assert frames == [[world.rooms[0], 0, "go", {"x": 1}]] * 2 and not wire.written
    worker.output(RECEIVED, [client.number] * 3, [FAILURE, "go", "go"])
    world.loop.run(3 * TIMEOUT_S)
    assert wire.messages() == [FAILURE, SUCCESS]


@pytest.mark.parametrize(
    "fields",
    [
        {"id": 1},
        {"id": None},
        {"msg": "buy"},
        {"room": 7},
        {"room": ""},
        {"room": "e\u0301"},
        {"x": "x" * 5_000},
    ],
    ids=lambda fields: repr(fields)[:20],
)
def test_other_calls_take_the_ordinary_route(world: Harness, fields: dict[str, Any]) -> None:
    client, _ = world.player()
    world.loop.run(SETTLING_S)
    client.data_received(steer(world, **fields))
    assert kinds(world) == [CALL]


def test_an_invalid_call_is_rejected_as_always(world: Harness) -> None:
    client, _ = world.player()
    client.data_received(steer(world).replace(b'"x": 1', b'"x": 1, "x": 2'))
    assert kinds(world) == [RequestKind.REJECTED]


def test_a_worker_that_announces_no_input_methods_gets_calls(world: Harness) -> None:
    world.start_worker(0, has_inputs=False)
    client, _ = world.player()
    client.data_received(steer(world))
    assert kinds(world) == [CALL]


def test_a_call_does_not_overtake_a_join_but_may_overtake_other_fast_calls(world: Harness) -> None:
    (client, _), worker = world.player(), world.workers[0]
    client.data_received(line({"msg": "room.join", "room": world.rooms[0]}))
    client.data_received(steer(world))
    join, call = worker.take()
    assert call.kind == CALL
    worker.output(OutputKind.REPLY, [client.number], {"msg": "room.join", "status": 0}, join.sequence)
    client.data_received(steer(world))
    assert kinds(world) == [INPUT]


def test_a_call_does_not_reach_another_group_before_it_learns_of_a_resume(world: Harness) -> None:
    client, _ = world.player()
    client.data_received(steer(world, 1))
    assert (kinds(world, 0), kinds(world, 1)) == ([CALL], [])
    world.loop.run(SETTLING_S)
    client.data_received(steer(world, 1))
    assert (kinds(world, 0), kinds(world, 1)) == ([], [INPUT])


def test_receipts_are_awaited_from_one_group_at_a_time(world: Harness) -> None:
    client, wire = world.player()
    world.loop.run(SETTLING_S)
    client.data_received(steer(world, 0) + steer(world, 1))
    assert (kinds(world, 0), kinds(world, 1)) == ([INPUT, CALL], [])
    world.workers[1].output(RECEIVED, [client.number], ["go"])
    assert not wire.written


def test_calls_in_flight_on_a_lost_link_succeed_and_later_ones_wait(world: Harness) -> None:
    client, wire = world.player()
    client.data_received(steer(world) * 2)
    world.route(1, "electing")
    assert not wire.written
    world.route(0, "electing")
    client.data_received(steer(world))
    world.start_worker(0)
    assert wire.messages() == [SUCCESS] * 2 and kinds(world) == [RequestKind.RESUME, CALL]


def test_a_receipt_that_never_comes_is_a_success(world: Harness) -> None:
    client, wire = world.player()
    client.data_received(steer(world))
    world.loop.run(2 * TIMEOUT_S)
    assert wire.messages() == [SUCCESS]


def test_calls_in_flight_are_bounded(world: Harness) -> None:
    (client, _), limit = world.player(), world.gateway.context.in_flight
    for _ in range(limit + 5):
        client.data_received(steer(world))
    assert kinds(world) == [INPUT] * limit
    world.workers[0].output(RECEIVED, [client.number] * 2, ["go"] * 2)
    assert kinds(world) == [INPUT] * 2


def test_a_client_that_has_finished_sending_still_gets_its_reply(world: Harness) -> None:
    client, wire = world.player()
    wire.close = wire.abort  # type: ignore[method-assign]
    client.data_received(steer(world))
    client.eof_received()
    assert wire.is_open
    world.workers[0].output(RECEIVED, [client.number], ["go"])
    assert wire.messages() == [SUCCESS] and not wire.is_open


def test_a_reply_precedes_the_end_of_the_session(world: Harness) -> None:
    client, wire = world.player()
    client.data_received(steer(world))
    world.workers[0].output(OutputKind.CLOSE, [client.number], {"code": 4003})
    assert [message["msg"] for message in wire.messages()] == ["go", "goodbye"]


@pytest.mark.parametrize("numbers", [False, True])
def test_a_busy_gateway_sends_a_success_with_the_next_message(world: Harness, numbers: bool) -> None:
    (client, wire), worker = world.player(numbers=numbers), world.workers[0]
    world.keep_busy()
    client.data_received(steer(world) * 3)
    for _ in range(2):
        worker.output(RECEIVED, [client.number], ["go"])
    assert not wire.written
    worker.output(OutputKind.VOLATILE, [client.number], {"msg": "room.state", "room": "r"})
    assert wire.writes == 1
    messages = wire.messages()
    assert [message["msg"] for message in messages] == ["go", "go", "room.state"]
    assert [message.get("#") for message in messages] == ([3, 4, 5] if numbers else [None] * 3)
    worker.output(RECEIVED, [client.number], ["go"])
    world.loop.run(HOLD_S)
    assert [message["msg"] for message in wire.messages()] == ["go"]


def test_a_fast_call_with_an_id_travels_with_the_inputs(world: Harness) -> None:
    client, _ = world.player()
    world.keep_busy()
    client.data_received(steer(world, id=1))
    assert kinds(world) == []
    world.loop.run(PERIOD_S)
    assert kinds(world) == [CALL]
