"""The link to a group's worker: streams, new grants, and requests that nobody answers."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.cluster.codec import decode
from connserver.cluster.messages import (
    OpenStream,
    Outputs,
    RequestKind,
    Requests,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from connserver.limits import BATCH_ITEMS, STREAM_PROBE_MS, STREAM_RETAINED_MESSAGES
from connserver.protocol.model import pack, unpack
from connserver.protocol.records import replace
from gateway.binding import BATCH_BYTES, Binding, RequestBatch
from gateway.link_effects import Connect, DeliverOutputs, Disconnect, LinkEffect, LinkOpened, Transmit
from gateway.worker_link import (
    GONE_NOTICE_S,
    HANG_S,
    HEARTBEAT_S,
    IDLE_HEARTBEAT_S,
    MAX_MISSED_HEARTBEATS,
    MAX_UNANSWERED_BYTES,
    OPENING_S,
    RETRY_S,
    UNAVAILABLE_S,
    LinkState,
    WorkerLink,
)
from tests.support.worker_link import BOOT, fresh, joined, route

CALL, LOGIN, RESUME, GONE = RequestKind.CALL, RequestKind.LOGIN, RequestKind.RESUME, RequestKind.GONE


def outputs(number: int, *, grant: int = 1, acked: int = 0, op: int = 0) -> Outputs:
    return Outputs(grant, number, acked, 0, op, [[1]], [0], [1], [pack({"n": number})])


def sent(effects: list[LinkEffect]) -> list[Any]:
    return [decode(effect.data) for effect in effects if isinstance(effect, Transmit)]


def opening(effects: list[LinkEffect]) -> OpenStream:
    (connect,) = [effect for effect in effects if isinstance(effect, Connect)]
    message = decode(connect.opening)
    assert isinstance(message, OpenStream)
    return message


def items(effects: list[LinkEffect]) -> list[tuple[int, int, int]]:
    """(connection, kind, sequence) of all requests among these effects."""
    return [
        item
        for message in sent(effects)
        if isinstance(message, Requests)
        for item in zip(message.connections, message.kinds, message.sequences, strict=True)
    ]


def opened(now: float = 0.0, grant: int = 1) -> WorkerLink:
    link = fresh()
    link.set_route(route(grant), now)
    assert link.receive(StreamOpened(grant, attempt=link.attempt), now) == [LinkOpened(3)]
    return link


def call(link: WorkerLink, binding: Binding, now: float = 0.0, *, kind: int = CALL, **fields: Any) -> None:
    link.add_requests(binding, [(kind, pack({"msg": "a", **fields}))], now)


# --- opening ----------------------------------------------------------------------------------------------


def test_a_link_opens_a_ready_route_with_its_grant() -> None:
    link = fresh()
    (connect,) = link.set_route(route(5), 0.0)
    assert isinstance(connect, Connect)
    assert (connect.group, connect.attempt, connect.endpoint) == (3, 1, "ipc://w-5")
    assert decode(connect.opening) == OpenStream("gw", BOOT, 5, 0, "d", attempt=1)
    assert link.opening and link.flush(0.0) == []
    assert link.receive(StreamOpened(4, attempt=link.attempt), 0.0) == [] and link.opening
    assert link.receive(StreamOpened(5, attempt=link.attempt), 0.0) == [LinkOpened(3)] and not link.opening


def test_a_link_probes_only_after_it_has_resent_everything() -> None:
    link = opened()
    link.add_binding(binding := Binding(1))
    call(link, binding)
    link.set_route(route(2), 0.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 0.0)
    assert link.tick(HEARTBEAT_S) == []
    assert items(link.flush(HEARTBEAT_S)) == [(1, CALL, 1)]
    assert sent(link.tick(HEARTBEAT_S)) == [StreamProbe(2, 1)]


def test_the_answer_to_an_earlier_attempt_opens_nothing() -> None:
    """A worker that has waited for its grant sends it on the newest connection, and then opens that anew."""
    link = fresh()
    link.set_route(route(5), 0.0)
    link.tick(OPENING_S)
    assert link.receive(StreamOpened(5, attempt=1), OPENING_S) == [] and link.opening
    assert link.receive(StreamOpened(5, attempt=2), OPENING_S) == [LinkOpened(3)]


def test_a_route_that_is_not_ready_is_waited_for() -> None:
    link = fresh()
    assert link.set_route(route(state="starting"), 0.0) == []
    assert link.tick(100.0) == []
    assert [type(effect) for effect in link.set_route(route(), 100.0)] == [Connect]


def test_a_worker_gets_time_to_load_before_the_link_reconnects() -> None:
    link = fresh()
    link.set_route(route(), 0.0)
    for attempt in (1, 2):
        assert link.tick((attempt - 0.1) * OPENING_S) == []
        assert [type(effect) for effect in link.tick(attempt * OPENING_S)] == [Disconnect, Connect]
    assert link.attempt == 3 and link.opening


def test_a_wrong_grant_is_retried_after_growing_pauses() -> None:
    link = opened()
    first, longest = RETRY_S
    now = 1.0
    for pause in (first, 2 * first, 4 * first, 8 * first, longest, longest):
        assert link.receive(WrongGrant(1, 0), now) == [Disconnect(3)]
        assert link.opening and link.tick(now + pause * 0.9) == []
        now += pause * 1.01
        assert [type(effect) for effect in link.tick(now)] == [Connect]
    link.receive(StreamOpened(1, attempt=link.attempt), now)
    link.receive(WrongGrant(1, 0), now)
    assert [type(effect) for effect in link.tick(now + first)] == [Connect]


def test_a_new_route_is_tried_at_once() -> None:
    link = opened()
    for _ in range(5):
        link.receive(WrongGrant(1, 2), 1.0)
        link.tick(2.0)
    link.receive(WrongGrant(1, 2), 2.0)
    assert opening(link.set_route(route(2), 2.0)).grant == 2
    assert link.receive(WrongGrant(2, 0), 2.0) == [Disconnect(3)]
    assert opening(link.tick(2.0 + RETRY_S[0])).grant == 2


def test_a_route_without_a_worker_does_not_speed_up_ticks() -> None:
    link = opened()
    link.set_route(replace(route(2), state="starting"), 1.0)
    assert not link.opening and link.state is LinkState.CLOSED


def test_wrong_grant_for_an_earlier_grant_is_ignored() -> None:
    link = opened(grant=2)
    assert link.receive(WrongGrant(1, 2), 1.0) == [] and link.state is LinkState.OPEN


def test_an_open_link_is_kept_if_only_the_state_of_its_route_changes() -> None:
    link = opened()
    assert link.set_route(route(state="unavailable"), 1.0) == []
    assert link.state is LinkState.OPEN
    assert link.set_route(route(), 2.0) == []
    disconnect, connect = link.set_route(route(2), 3.0)
    assert disconnect == Disconnect(3) and isinstance(connect, Connect)


def test_another_endpoint_of_the_same_grant_is_another_connection() -> None:
    link = opened()
    effects = link.set_route(route(endpoint="ipc://elsewhere"), 1.0)
    assert [type(effect) for effect in effects] == [Disconnect, Connect]


# --- the streams ------------------------------------------------------------------------------------------


def test_requests_of_one_turn_are_sent_as_one_message() -> None:
    link = opened()
    first, second = joined(link, 1), joined(link, 2)
    call(link, first, x=1)
    call(link, second)
    link.add_requests(first, [(CALL, pack({"msg": "b"})), (CALL, pack({"msg": "c"}))], 0.0)
    (message,) = sent(link.flush(0.0))
    assert isinstance(message, Requests)
    assert (message.grant, message.number, message.acked) == (1, 1, 0)
    assert message.connections == [1, 2, 1, 1] and message.sequences == [1, 1, 2, 3]
    assert [unpack(body)["msg"] for body in message.bodies] == ["a", "a", "b", "c"]
    assert link.flush(0.0) == []
    link.check_invariants()


def test_outputs_are_delivered_once_and_in_order() -> None:
    link = opened()
    assert link.receive(outputs(1), 0.0) == [DeliverOutputs(3, outputs(1))]
    assert link.receive(outputs(1), 0.0) == []
    assert sent(link.receive(outputs(3), 0.0)) == [StreamResend(1, 2)]
    assert link.receive(outputs(4), 0.0) == []
    assert link.receive(outputs(2), 0.1) == [DeliverOutputs(3, outputs(2))]
    assert link.receive(outputs(3), 0.1) == [DeliverOutputs(3, outputs(3))]
    assert link.receive(outputs(9, grant=2), 0.1) == []


def test_outputs_are_acknowledged_by_requests_or_by_the_next_tick() -> None:
    link = opened()
    link.receive(outputs(1), 0.0)
    assert sent(link.tick(0.05)) == [StreamAck(1, 1)]
    assert sent(link.tick(0.1)) == []
    link.receive(outputs(2), 0.2)
    binding = joined(link, 1)
    call(link, binding)
    (message,) = sent(link.flush(0.2))
    assert message.acked == 2
    assert sent(link.tick(0.25)) == []


def test_lost_requests_are_detected_by_a_probe_and_sent_again() -> None:
    link = opened()
    binding = joined(link, 1)
    call(link, binding)
    (lost,) = link.flush(0.0)
    now = STREAM_PROBE_MS / 1000 + 0.01
    assert sent(link.tick(now)) == [StreamProbe(1, 1)]
    assert link.receive(StreamResend(1, 1), now) == [lost]
    link.receive(StreamAck(1, 1), now)
    assert link.settled and sent(link.tick(now + 0.5)) == []


@pytest.mark.parametrize(("has_clients", "at"), [(True, [1, 2, 3]), (False, [2])])
def test_a_worker_gets_regular_heartbeats(has_clients: bool, at: list[int]) -> None:
    link, heard = opened(), []
    for step in range(1, 16):
        link.receive(StreamAck(1, 0), step / 4)
        heard += [
            step / 4
            for message in sent(link.tick(step / 4, has_clients=has_clients))
            if message == StreamProbe(1, 0)
        ]
    assert heard == at


@pytest.mark.parametrize(("has_clients", "interval_s"), [(True, HEARTBEAT_S), (False, IDLE_HEARTBEAT_S)])
def test_a_link_reconnects_to_a_silent_worker(has_clients: bool, interval_s: float) -> None:
    link, limit_s = opened(), MAX_MISSED_HEARTBEATS * interval_s
    assert [type(effect) for effect in link.tick(limit_s - 0.01, has_clients=has_clients)] == [Transmit]
    effects = link.tick(limit_s, has_clients=has_clients)
    assert [type(effect) for effect in effects] == [Disconnect, Connect]


def test_a_worker_too_far_behind_gets_a_new_stream() -> None:
    link = opened()
    binding = joined(link, 1)
    for number in range(STREAM_RETAINED_MESSAGES + 1):
        call(link, binding)
        link.answered(binding, number + 1)
        link.flush(0.0)
    assert [type(effect) for effect in link.tick(0.01)] == [Disconnect, Connect]


# --- a new grant ------------------------------------------------------------------------------------------


def test_a_new_grant_gets_every_session_and_its_unanswered_requests_in_order() -> None:
    link = opened()
    bound, idle, entering = (
        joined(link, 1, token="00000000000000aa.s"),
        joined(link, 2, token="t"),
        joined(link, 3),
    )
    bound.encoding, bound.last_event, bound.address = 2, 17, "203.0.113.7"
    call(link, bound)
    call(link, bound)
    call(link, bound)
    call(link, entering, kind=LOGIN)
    link.flush(0.0)
    assert link.answered(bound, 2) is not None
    link.set_route(route(2), 1.0)
    call(link, bound, 1.5)
    assert link.flush(1.5) == []
    link.receive(StreamOpened(2, attempt=link.attempt), 2.0)
    effects = link.flush(2.0)
    assert items(effects) == [
        (1, RESUME, 0),
        (1, CALL, 1),
        (1, CALL, 3),
        (1, CALL, 4),
        (2, RESUME, 0),
        (3, LOGIN, 1),
    ]
    (message,) = sent(effects)
    assert (message.grant, message.number) == (2, 1)
    assert unpack(message.bodies[0]) == {
        "resume": "00000000000000aa.s",
        "rebind": True,
        "encoding": 2,
        "n": 17,
        "address": "203.0.113.7",
    }
    assert idle.pending == {} and link.flush(2.0) == []
    call(link, bound, 2.0)
    assert items(link.flush(2.0)) == [(1, CALL, 5)]
    link.check_invariants()


def test_a_worker_that_sends_a_long_message_is_not_silent() -> None:
    link, limit_s = opened(), MAX_MISSED_HEARTBEATS * HEARTBEAT_S
    for second in range(1, 20):
        link.hears(float(second))
        assert Disconnect(3) not in link.tick(float(second) + limit_s - 0.1)
    assert Disconnect(3) in link.tick(19.0 + limit_s)


def test_a_new_stream_is_opened_with_the_op_of_the_outputs_that_were_delivered_last() -> None:
    link = opened()
    link.receive(outputs(1, op=5), 0.0)
    link.receive(outputs(3, op=9), 0.0)  # 2 is missing: not delivered
    link.receive(outputs(1, op=4), 0.0)  # a repeat
    link.receive(outputs(2, op=7, grant=2), 0.0)  # of another grant
    assert opening(link.set_route(route(2), 1.0)).received == 5
    link.receive(outputs(1, op=8, grant=2), 1.0)  # before the stream is opened
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    assert opening(link.tick(1.0 + MAX_MISSED_HEARTBEATS * HEARTBEAT_S)).received == 5
    link.receive(StreamOpened(2, attempt=link.attempt), 5.0)
    link.receive(outputs(1, op=6, grant=2), 5.0)
    link.receive(WrongGrant(2, 0), 5.0)
    assert opening(link.tick(6.0)).received == 6


def test_the_last_op_may_be_lower_in_a_new_era() -> None:
    link = opened()
    link.receive(outputs(1, op=500), 0.0)
    link.set_route(replace(route(2), era=2), 1.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    link.receive(outputs(1, op=3, grant=2), 1.0)
    assert opening(link.set_route(replace(route(3), era=2), 2.0)).received == 3


def test_rebinding_takes_several_batches_and_new_requests_stay_behind_it() -> None:
    link = opened()
    lines = [joined(link, number, token="t") for number in range(BATCH_ITEMS + 10)]
    link.set_route(route(2), 1.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    assert len(items(link.flush(1.0))) == BATCH_ITEMS and link.unflushed
    call(link, lines[-1], 1.0)
    call(link, lines[0], 1.0)
    rest = items(link.flush(1.0))
    last = [item for item in rest if item[0] == BATCH_ITEMS + 9]
    assert last == [(BATCH_ITEMS + 9, RESUME, 0), (BATCH_ITEMS + 9, CALL, 1)]
    assert (0, CALL, 1) in rest and len(rest) == 12
    assert not link.unflushed


def test_a_connection_added_while_others_are_rebound_is_not_rebound() -> None:
    link = opened()
    joined(link, 1, token="t")
    link.set_route(route(2), 1.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    call(link, joined(link, 2), 1.0, kind=LOGIN)
    assert sorted(items(link.flush(1.0))) == [(1, RESUME, 0), (2, LOGIN, 1)]


def test_a_connection_that_leaves_and_returns_is_not_rebound() -> None:
    link = opened()
    binding = joined(link, 1)
    link.set_route(route(2), 1.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    link.remove_binding(binding, 1.0, gone=False)
    link.add_binding(binding)
    call(link, binding, 1.0, kind=LOGIN)
    assert items(link.flush(1.0)) == [(1, LOGIN, 1)]


def test_a_gone_notice_is_repeated_to_each_new_grant_for_a_while() -> None:
    link = opened()
    binding = joined(link, 1, token="t")
    call(link, binding)
    link.flush(0.0)
    link.remove_binding(binding, 1.0, gone=True)
    assert items(link.flush(1.0)) == [(1, GONE, 2)]
    assert link.unanswered_bytes == 0 and binding.group == -1
    for grant, now in ((2, 2.0), (3, 20.0)):
        link.set_route(route(grant), now)
        link.receive(StreamOpened(grant, attempt=link.attempt), now)
        assert items(link.flush(now)) == [(1, GONE, 2)]
    link.set_route(route(4), 1.0 + GONE_NOTICE_S)
    link.receive(StreamOpened(4, attempt=link.attempt), 1.0 + GONE_NOTICE_S)
    assert items(link.flush(1.0 + GONE_NOTICE_S)) == []


def test_a_connection_that_closes_before_it_is_rebound_is_reported_as_gone() -> None:
    link = opened()
    binding = joined(link, 1, token="t")
    joined(link, 2, token="t")
    call(link, binding)
    link.flush(0.0)
    link.set_route(route(2), 1.0)
    link.receive(StreamOpened(2, attempt=link.attempt), 1.0)
    link.remove_binding(binding, 1.0, gone=True)
    assert items(link.flush(1.0)) == [(1, GONE, 2), (2, RESUME, 0)]
    assert not link.unflushed


def test_a_connection_that_only_moves_is_not_gone() -> None:
    link = opened()
    binding = joined(link, 1)
    link.remove_binding(binding, 1.0, gone=False)
    assert items(link.flush(1.0)) == [] and link.bindings == {}


# --- nobody answers ---------------------------------------------------------------------------------------


def test_requests_without_a_worker_expire() -> None:
    link = fresh()
    binding = joined(link, 1, token="t")
    call(link, binding, 3.0)
    call(link, binding, 8.0)
    assert link.expire(3.0 + UNAVAILABLE_S - 0.1) == []
    ((expired, requests),) = link.expire(3.0 + UNAVAILABLE_S)
    assert expired is binding and [since for _, _, since in requests] == [3.0]
    assert list(binding.pending) == [2]
    link.check_invariants()


def test_requests_expire_only_after_the_worker_was_away_long_enough() -> None:
    link = opened()
    binding = joined(link, 1, token="t")
    call(link, binding, 1.0)
    assert link.expire(1_000.0) == []
    link.receive(WrongGrant(1, 0), 50.0)
    assert link.expire(50.0 + UNAVAILABLE_S - 0.1) == []
    assert len(link.expire(50.0 + UNAVAILABLE_S)) == 1


def test_requests_behind_an_expired_login_expire_with_it() -> None:
    link = fresh()
    binding = joined(link, 1)
    call(link, binding, 1.0, kind=LOGIN)
    call(link, binding, 9.0)
    ((_, requests),) = link.expire(1.0 + UNAVAILABLE_S)
    assert [kind for kind, _, _ in requests] == [LOGIN, CALL] and binding.pending == {}
    link.check_invariants()


def test_the_error_names_the_group_but_hides_the_reason_meant_for_operators() -> None:
    link = fresh()
    assert "group 3" in link.unavailable_error().reason
    link.set_route(route(state="unavailable"), 0.0)
    assert "down" not in link.unavailable_error().reason and link.unavailable_error().error == "unavailable"


def test_unanswered_requests_are_limited_in_bytes() -> None:
    link = fresh()
    binding = joined(link, 1)
    body = b"x" * (1 << 20)
    for _ in range(MAX_UNANSWERED_BYTES // len(body)):
        assert not link.is_full
        link.add_requests(binding, [(CALL, body)], 0.0)
    assert link.is_full
    link.answered(binding, 1)
    assert not link.is_full
    link.check_invariants()


def test_a_batch_is_split_by_items_and_by_bytes() -> None:
    batch = RequestBatch()
    for number in range(BATCH_ITEMS * 2 + 1):
        batch.add(number, CALL, 1, b"")
    assert batch.parts() == [
        (0, BATCH_ITEMS),
        (BATCH_ITEMS, 2 * BATCH_ITEMS),
        (2 * BATCH_ITEMS, 2 * BATCH_ITEMS + 1),
    ]
    batch = RequestBatch()
    for _ in range(5):
        batch.add(1, CALL, 1, b"x" * (BATCH_BYTES // 2))
    assert batch.parts() == [(0, 2), (2, 4), (4, 5)]
    assert RequestBatch().parts() == []


def test_a_route_is_compared_by_era_view_and_grant() -> None:
    link = opened()
    assert link.set_route(replace(route(), replicas=["n1", "n2"]), 1.0) == []
    assert [type(effect) for effect in link.set_route(replace(route(), view=1), 1.0)] == [Disconnect, Connect]


def test_a_resume_is_repeated_if_its_client_still_waits_for_it() -> None:
    link = opened()
    binding = joined(link, 1)
    for kind in (RESUME, CALL):
        call(link, binding, kind=kind)
    link.flush(0.0)
    link.confirm(binding, 2)
    link.confirm(binding, 3)
    assert link.flush(0.0) == []
    link.confirm(binding, 1)
    (repeated,) = sent(link.flush(0.0))
    assert (repeated.kinds, repeated.sequences) == ([RESUME, CALL], [1, 2])
    assert unpack(repeated.bodies[0]) == {"msg": "a", "confirmed": True}
    link.check_invariants()
    link.remove_binding(binding, 0.0, gone=True)
    link.confirm(binding, 1)
    assert items(link.flush(0.0)) == [(1, GONE, 3)]


def test_a_group_is_missing_only_after_its_new_worker_exceeds_the_hang_timeout() -> None:
    link = fresh()
    link.set_route(route(), 0)
    assert link.is_missing(0), "it was never reached"
    link.receive(StreamOpened(1, attempt=link.attempt), 0)
    link.set_route(route(2), 10)
    assert not link.is_missing(10) and link.is_missing(10 + HANG_S)
    link.receive(StreamOpened(2, attempt=link.attempt), 13)
    link.tick(13 + MAX_MISSED_HEARTBEATS * HEARTBEAT_S)
    assert link.is_missing(13 + MAX_MISSED_HEARTBEATS * HEARTBEAT_S), "its worker has long been silent"
    link.set_route(route(2, state="down"), 17)
    assert link.is_missing(17)


def test_a_link_waits_for_a_worker_in_a_debugger() -> None:
    link = WorkerLink(0, "gw", 1, "", 0.0, may_pause=True).for_new_group(3, 0.0)
    link.set_route(route(1), 0.0)
    link.receive(StreamOpened(1, attempt=link.attempt), 0.0)
    assert [type(effect) for effect in link.tick(120.0)] == [Transmit]
