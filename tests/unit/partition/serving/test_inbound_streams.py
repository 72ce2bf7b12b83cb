"""The streams to a worker: grants, order of messages and timeouts."""

import pytest

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    OpenStream,
    OutboxAck,
    OutputBatch,
    Outputs,
    Requests,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from partition.serving.inbound_streams import (
    ACK_INTERVAL_S,
    HEARTBEAT_S,
    STREAM_TIMEOUT_S,
    InboundStreams,
)


class Wire:
    def __init__(self) -> None:
        self.sent: list[tuple[bytes, object]] = []
        self.received: list[tuple[int, int]] = []

    def __call__(self, identity: bytes, data: bytes) -> None:
        self.sent.append((identity, decode(data)))

    def taken(self) -> list[tuple[bytes, object]]:
        sent, self.sent = self.sent, []
        return sent


def requests(number: int, grant: int = 5) -> Requests:
    return Requests(grant, number, 0, [1], [0], [number], [b"\x80"])


def opened() -> tuple[InboundStreams, Wire]:
    wire = Wire()
    streams = InboundStreams(5, wire, lambda boot, op: wire.received.append((boot, op)))
    assert streams.open(b"gw", OpenStream("gw-n1-0", 77, 5, 0), 0.0) is not None
    assert wire.taken() == [(b"gw", StreamOpened(5))]
    return streams, wire


def ticked(streams: InboundStreams, since: float, until: float) -> list[int]:
    """The gateways that time out between two times, with two ticks a second."""
    steps = range(int(since * 2) + 1, int(until * 2) + 1)
    return [boot for step in steps for boot in streams.tick(step / 2)] + streams.tick(until)


def test_frequent_ticks_share_one_acknowledgement() -> None:
    streams, wire = opened()
    for number in range(1, 5):
        now = (number - 1) * ACK_INTERVAL_S * 0.4
        streams.receive(b"gw", requests(number), now)
        streams.tick(now)
    assert wire.taken() == [(b"gw", StreamAck(5, 1)), (b"gw", StreamAck(5, 4))]


def test_a_stream_for_another_grant_is_refused() -> None:
    wire = Wire()
    streams = InboundStreams(5, wire)
    assert streams.open(b"gw", OpenStream("gw-n1-0", 77, 4, 0), 0.0) is None
    assert streams.receive(b"gw", requests(1), 0.0) is None
    assert wire.taken() == [(b"gw", WrongGrant(4, 5)), (b"gw", WrongGrant(5, 5))]


def test_a_late_opening_does_not_restart_the_numbering_of_a_later_stream() -> None:
    """The gateway would take the next outputs for repeated ones, and its clients would never get them."""
    streams, wire = opened()
    batch = OutputBatch(77, [[1]], [0], [0], [b"\x80"])
    assert streams.open(b"gw", OpenStream("gw-n1-0", 77, 5, 0, attempt=3), 0.0) is not None
    streams.outputs(batch, 0, 8, 0.0)
    assert streams.open(b"gw", OpenStream("gw-n1-0", 77, 5, 0, attempt=2), 0.0) is None
    streams.outputs(batch, 0, 9, 0.0)
    answer, *outputs = [message for _, message in wire.taken()]
    assert answer == StreamOpened(5, attempt=3)
    assert [(message.number, message.op) for message in outputs] == [(1, 8), (2, 9)]


def test_messages_are_accepted_in_order_and_missing_ones_requested() -> None:
    streams, wire = opened()
    accepted = [streams.receive(b"gw", requests(number), 0.1) is not None for number in (1, 3, 2, 2, 3)]
    assert accepted == [True, False, True, False, True]
    assert wire.taken() == [(b"gw", StreamResend(5, 2))]


def test_outputs_go_to_the_gateway_of_that_boot() -> None:
    streams, wire = opened()
    batch = OutputBatch(77, [[1]], [0], [1], [b"\x80"])
    streams.outputs(batch, 0, 9, 0.2)
    streams.outputs(OutputBatch(78, [[1]], [0], [1], [b"\x80"]), 0, 9, 0.2)
    assert wire.taken() == [(b"gw", Outputs(5, 1, 0, 0, 9, [[1]], [0], [1], [b"\x80"]))]


def test_a_silent_gateway_is_reported_once_and_heartbeats_prevent_it() -> None:
    streams, wire = opened()
    wire.taken()
    streams.receive(b"gw", StreamProbe(5, 0), 4.0)
    assert wire.taken() == [(b"gw", StreamAck(5, 0))]
    assert ticked(streams, HEARTBEAT_S, STREAM_TIMEOUT_S + 3.9) == []
    assert streams.tick(STREAM_TIMEOUT_S + 4.1) == [77]
    assert ticked(streams, STREAM_TIMEOUT_S + 4.1, STREAM_TIMEOUT_S + 9.0) == []
    assert encode(StreamAck(5, 0)) and len(streams) == 0


def test_a_gateway_that_sends_a_long_message_is_not_silent() -> None:
    streams, _ = opened()
    for second in range(1, 20):
        streams.hears(b"gw", float(second))
        assert streams.tick(second + 0.5) == []
    assert ticked(streams, 19.5, 19.0 + STREAM_TIMEOUT_S) == []
    assert streams.tick(19.1 + STREAM_TIMEOUT_S) == [77]


@pytest.mark.parametrize("busy", [True, False])
def test_time_without_reading_does_not_count_as_silence(busy: bool) -> None:
    """A callback took ten seconds, or a queue of callbacks that is executed in time slices, with ticks in
    between."""
    streams, _ = opened()
    assert ticked(streams, 0.0, 4.0) == []
    if busy:
        streams.set_reading(False, 4.0)
        assert ticked(streams, 4.0, 14.0) == []
        streams.set_reading(True, 14.0)
    assert streams.tick(14.0) == []
    assert streams.paused_s == 10.0
    assert ticked(streams, 14.0, 9.8 + STREAM_TIMEOUT_S) == [], "it was silent for four seconds before"
    assert streams.tick(10.6 + STREAM_TIMEOUT_S) == [77]


def test_a_silent_gateway_times_out_despite_pauses_in_reading() -> None:
    streams, _ = opened()
    gone = []
    for step in range(1, 700):
        now = step / 100
        streams.set_reading(step % 50 > 3, now)  # forty milliseconds, twice a second, and at every other tick
        if step % 25 == 0:
            gone += streams.tick(now)
    assert gone == [77]


def output(op: int) -> OutputBatch:
    return OutputBatch(77, [[1]], [1], [0], [b"%d" % op])


def test_acknowledged_outputs_are_reported_as_received() -> None:
    streams, wire = opened()
    for op in (9, 9, 12, 14):
        streams.outputs(output(op), 0, op, 0.2)
    streams.receive(b"gw", StreamAck(5, 1), 0.3)
    streams.receive(b"gw", StreamAck(5, 1), 0.4)
    streams.receive(b"gw", Requests(5, 1, 3, [], [], [], []), 0.5)
    assert wire.received == [(77, 9), (77, 12)]
    streams.receive(b"gw", Requests(5, 3, 4, [], [], [], []), 0.6)
    assert wire.received[2:] == [(77, 14)], (
        "a message after a gap is not executed, but its acknowledgement counts"
    )


def test_a_new_stream_of_a_gateway_begins_with_new_numbers() -> None:
    streams, wire = opened()
    streams.outputs(output(9), 0, 9, 0.2)
    streams.open(b"gw", OpenStream("gw-n1-0", 77, 5, 0), 0.3)
    wire.taken()
    streams.outputs(output(10), 0, 10, 0.4)
    assert wire.taken() == [(b"gw", Outputs(5, 1, 0, 0, 10, [[1]], [1], [0], [b"10"]))]
    streams.receive(b"gw", StreamAck(5, 1), 0.5)
    assert wire.received == [(77, 10)]
    assert streams.tick(0.6) == [] and len(streams) == 1


def test_outbox_messages_are_confirmed_after_the_cursor_has_committed() -> None:
    wire = Wire()
    streams = InboundStreams(5, wire)
    stream = streams.open(b"g3", OpenStream("group:3", 78, 5, 0), 0.0)
    assert stream is not None
    wire.taken()
    streams.outbox_acked(3, 1, 20, 0.1)
    streams.start_confirming(stream.serial + 1)
    streams.outbox_acked(3, 1, 20, 0.1)
    assert wire.taken() == []
    streams.start_confirming(stream.serial)
    streams.outbox_acked(3, 1, 21, 0.2)
    assert wire.taken() == [(b"g3", OutboxAck(5, 1, 0, 1, 21))]
    assert streams.boots == frozenset()


def test_a_message_on_a_closed_stream_is_refused() -> None:
    streams, wire = opened()
    work = streams.receive(b"gw", requests(1), 0.1)
    assert work is not None
    streams.close(work[0])
    assert streams.receive(b"gw", requests(2), 0.2) is None
    assert wire.taken() == [(b"gw", WrongGrant(5, 5))]


def test_a_gateway_with_a_newer_stream_does_not_time_out() -> None:
    streams, _ = opened()
    assert ticked(streams, 0.0, 4.0) == []
    streams.open(b"gw again", OpenStream("gw-n1-0", 77, 5, 0), STREAM_TIMEOUT_S)
    assert ticked(streams, 4.0, STREAM_TIMEOUT_S + 1) == []
    assert streams.boots == {77}
    assert ticked(streams, STREAM_TIMEOUT_S + 1, 3 * STREAM_TIMEOUT_S) == [77]


def test_a_late_stream_of_a_previous_primary_does_not_replace_the_new_ones() -> None:
    """Outbox messages are confirmed on both streams, also when one has timed out."""
    wire = Wire()
    streams = InboundStreams(5, wire)
    new = streams.open(b"group:2:new", OpenStream("group:2", 1, 5, 0), 0.0)
    old = streams.open(b"group:2:old", OpenStream("group:2", 2, 5, 0), 0.1)
    assert new is not None and old is not None
    wire.taken()
    streams.start_confirming(new.serial)
    streams.outbox_acked(2, 3, 7, 0.2)
    assert wire.taken() == [(b"group:2:new", OutboxAck(5, 1, 0, 3, 7))]
    streams.start_confirming(old.serial)
    streams.outbox_acked(2, 3, 8, 0.3)
    assert [identity for identity, _ in wire.taken()] == [b"group:2:new", b"group:2:old"]
    streams.receive(b"group:2:new", StreamAck(5, 2), STREAM_TIMEOUT_S)
    assert ticked(streams, 0.0, STREAM_TIMEOUT_S + 0.2) == []
    wire.taken()
    streams.outbox_acked(2, 3, 9, STREAM_TIMEOUT_S + 0.3)
    assert wire.taken() == [(b"group:2:new", OutboxAck(5, 3, 0, 3, 9))]


def test_a_long_callback_that_ends_its_time_slice_is_not_the_gateways_silence() -> None:
    streams, _ = opened()
    streams.tick(0.5)
    streams.set_reading(False, 20.0)
    assert streams.tick(20.0) == []
