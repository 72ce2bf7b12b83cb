"""Long input is executed in time slices, with outputs and ticks in between."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from connserver.cluster.activity_page import ActivityReader
from connserver.cluster.codec import encode
from connserver.cluster.messages import Image, OutputKind, RequestKind, Requests
from connserver.protocol.model import pack
from partition.kernel import call_routing
from partition.kernel.event_log import last_within
from partition.kernel.turn import TurnBuilder
from partition.serving import intake
from partition.serving import primary as serving
from partition.serving.request_queue import RequestQueue
from tests.support.primary import GRANT, PrimaryHarness

CALLS = 5


@pytest.fixture
def primary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PrimaryHarness:
    made = PrimaryHarness(tmp_path)
    made.open()
    made.login()
    monkeypatch.setattr(intake, "TIME_SLICE_S", -1.0)  # every item takes too long
    monkeypatch.setattr(RequestQueue, "offer", lambda *_, **__: False)  # as for inputs; see test_fairness
    return made


def calls(primary: PrimaryHarness, number: int, first: int) -> None:
    """Some calls in one message."""
    sequences = list(range(first, first + CALLS))
    bodies = [pack({"msg": "count.new", "id": sequence}) for sequence in sequences]
    kinds = [int(RequestKind.CALL)] * CALLS
    primary.worker.receive(b"gw", Requests(GRANT, number, 0, [1] * CALLS, kinds, sequences, bodies))


def test_replies_are_sent_while_more_of_the_same_message_waits(primary: PrimaryHarness) -> None:
    calls(primary, 2, 50)
    assert primary.reading == [False]
    first = primary.worker.queue.head
    primary.worker.take_snapshot(lambda op, images: None)  # ends the turn, as the end of a loop's does
    assert primary.worker.queue.head == first + 1, "one call was executed and submitted to the log"
    primary.loop.run()
    primary.commit()
    assert primary.replies() == [(sequence, 0) for sequence in range(50, 50 + CALLS)]
    assert primary.reading[-1] is True


def test_a_groups_own_outbox_messages_wait_for_unfinished_input(primary: PrimaryHarness) -> None:
    calls(primary, 2, 50)
    executed: list[int] = []
    primary.group.outbox_message = lambda source, number, *_: executed.append(number)  # type: ignore[method-assign]
    primary.worker.receive_own_outbox([(1, b"\x80"), (2, b"\x80")])
    assert executed == []
    primary.worker.receive_own_outbox([(3, b"\x80")])
    primary.loop.run()
    assert executed == [1, 2, 3]
    assert primary.reading[-1] is True


def test_accepted_input_is_executed_before_a_handoff(primary: PrimaryHarness) -> None:
    calls(primary, 2, 50)
    primary.worker.drain()
    assert not primary.worker.draining, "input is left"
    primary.loop.run()
    assert primary.worker.draining and primary.reading[-1] is True
    primary.commit()
    assert primary.replies() == [(sequence, 0) for sequence in range(50, 50 + CALLS)]


def test_the_rest_is_dropped_when_the_grant_ends_and_reading_resumes(
    primary: PrimaryHarness,
) -> None:
    calls(primary, 2, 50)
    primary.worker.stop()
    assert primary.reading == [False, True]
    size = len(primary.group.store)
    primary.loop.run()
    assert len(primary.group.store) == size
    assert primary.reading == [False, True]


def test_a_handoff_that_is_cancelled_early_does_not_begin(primary: PrimaryHarness) -> None:
    calls(primary, 2, 50)
    primary.worker.drain()
    primary.worker.resume()
    primary.loop.run()
    assert not primary.worker.draining


def test_a_request_that_raises_does_not_stop_the_others(primary: PrimaryHarness) -> None:
    executed: list[int] = []

    def outbox_message(source: int, number: int, *rest: object) -> None:
        executed.append(number)
        if number == 2:
            raise RuntimeError

    primary.group.outbox_message = outbox_message  # type: ignore[method-assign]
    primary.worker.receive_own_outbox([(number, b"\x80") for number in range(1, 5)])
    with pytest.raises(RuntimeError):
        primary.loop.run()
    primary.loop.run()
    assert executed == [1, 2, 3, 4]
    assert primary.reading[-1] is True


def test_a_large_tick_is_split_into_several_turns(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    head = primary.worker.queue.head
    body = {"user": "bob", "next": "digest", "message": {"msg": "login", "id": 0}}
    primary.group.request(70, 2, int(RequestKind.LOGIN), 60, pack(body), 1001.0)
    primary.group.turn.end_if_large()
    assert primary.worker.queue.head == head
    monkeypatch.setattr(serving, "TURN_BYTES", 10)
    primary.group.turn.end_if_large()
    assert primary.worker.queue.head == head + 1


def test_an_entry_that_is_too_large_aborts_the_worker_with_its_call_noted(
    primary: PrimaryHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It could never commit. The abort counts as a crash by that call, which is then quarantined."""
    blamed: list[object] = []
    reader = ActivityReader(tmp_path / "w-0.running")
    monkeypatch.setattr(os, "abort", lambda: blamed.append(reader.source))
    monkeypatch.setattr(serving, "ENTRY_BYTES", 10)
    monkeypatch.setattr(intake, "TURN_BYTES", 10)
    calls(primary, 2, 50)
    assert blamed == [(70, 1, 50)]
    reader.close()


def test_local_calls_of_a_large_turn_continue_in_the_next(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a resume with many rooms would put all their histories into one entry."""
    monkeypatch.setattr(call_routing, "TURN_BYTES", 10)
    asked = primary.call("room.join", room="den", id=1)
    assert primary.replies() == []
    primary.commit()
    (own,) = [leaving[0] for leaving in primary.delivered]
    primary.worker.receive_own_outbox(own)
    primary.loop.run()
    primary.commit()
    assert primary.replies() == [(asked, 0)]


def test_the_size_of_a_turn_includes_its_targets() -> None:
    turn = TurnBuilder()
    turn.output(1, list(range(1_000_000, 1_010_000)), OutputKind.EVENT, b"hi")
    turn.image(Image(1, "cs.x", 1, b""))
    size = turn.size
    entry = turn.finish().entry
    assert entry is not None and len(encode(entry)) <= size


def test_of_many_events_only_the_last_are_replayed() -> None:
    bodies = [b"a" * 10, b"b" * 10, b"c" * 10]
    assert (
        last_within(bodies, 30) == bodies
        and last_within(bodies, 29) == bodies[1:]
        and last_within(bodies, 5) == []
    )
