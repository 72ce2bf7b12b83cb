"""Client connections with a simulated gateway; some over real sockets."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
import weakref
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.limits import Limits
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.encodings import Encoding, encode
from connserver.protocol.model import Value, pack
from connserver.system.event_loop import new_event_loop
from gateway.admission import MAX_REFUSED_CONNECTIONS, ConnectionCounts
from gateway.connection.client_protocol import ClientProtocol
from gateway.connection.connection_machine import REPLY_TIMEOUT_S
from gateway.connection.deadlines import STEP_S
from gateway.connection.delivery import BURST_BYTES, Broadcast
from gateway.connection.effects import CloseConnection
from gateway.connection.framer import ListenerSettings
from gateway.connection.states import Availability
from gateway.distribution import Counts
from tests.support.certificates import issue
from tests.support.gateway_connection import (
    LIMITS,
    PING,
    REQUEST_FRAME,
    UPGRADE,
    Clock,
    Waiting,
    Wire,
    connected,
    fake_gateway,
)


def test_a_client_over_its_rate_has_a_single_pause_timer() -> None:
    clock = Clock()
    gateway = fake_gateway(clock)
    gateway.context = replace(gateway.context, limits=Limits(messages_per_s=10, burst=1))
    client = connected(gateway, Wire())
    client.data_received(b'{"msg":"ping"}\n' * 15)
    for _ in range(5):
        client.pause_writing()
        client.resume_writing()
    assert [call.when() for call in clock.calls if call.when() > 0] == [pytest.approx(0.1)]


def test_a_lost_connection_is_freed_without_the_garbage_collector() -> None:
    client = connected(fake_gateway(Clock()), Wire())
    client.data_received(PING)
    client.connection_lost(None)
    reference = weakref.ref(client)
    del client
    assert reference() is None


def header(address: str) -> bytes:
    return b"PROXY TCP4 %s 10.0.0.1 5000 9000\r\n" % address.encode()


def proxied(**limits: int) -> Any:
    gateway = fake_gateway(Clock())
    gateway.settings = ListenerSettings(limits=LIMITS, proxy_protocol=True)
    gateway.connection_counts = ConnectionCounts(Limits(**limits))
    return gateway


def answer(gateway: Any, data: bytes) -> bytes:
    """The reply to a new connection through the proxy that sends these bytes."""
    wire = Wire()
    client = connected(gateway, wire)
    client.data_received(data)
    client.writer.flush()
    return wire.written


def test_silent_connections_through_a_proxy_do_not_count_for_its_address() -> None:
    gateway = proxied(connections_per_address=2)
    silent = [connected(gateway, Wire()) for _ in range(2 * MAX_REFUSED_CONNECTIONS)]
    for address in ("10.1.1.1", "10.1.1.2"):
        first, second, third = (answer(gateway, header(address) + PING) for _ in range(3))
        assert b'"status":0' in first and b'"status":0' in second and b"overloaded" in third
    for client in silent + list(gateway.clients.values()):
        client.connection_lost(None)
    gateway.connection_counts.check_invariants()
    assert gateway.connection_counts.total == 0


def test_the_address_of_a_proxied_client_is_the_one_in_its_header() -> None:
    client = connected(proxied(), Wire())
    client.data_received(header("10.1.1.1") + PING)
    assert client.machine.address == "10.1.1.1"


def test_a_connection_of_the_proxy_itself_counts_for_its_address() -> None:
    gateway = proxied(connections_per_address=1)
    data = b"PROXY UNKNOWN\r\n" + PING
    assert b'"status":0' in answer(gateway, data) and b"overloaded" in answer(gateway, data)


def test_a_proxied_client_is_counted_when_its_header_arrives() -> None:
    gateway = proxied(connections=1)
    other, wire = connected(gateway, Wire()), Wire()
    client = connected(gateway, wire)
    other.connection_lost(None)
    client.data_received(header("10.1.1.1") + PING)
    client.writer.flush()
    assert b'"status":0' in wire.written


@pytest.mark.parametrize(
    ("worker", "reply"), [(Availability.OVERLOADED, b"overloaded"), (Availability.AVAILABLE, b'"status":0')]
)
def test_a_message_that_is_answered_here_leaves_the_connection_open(
    worker: Availability, reply: bytes
) -> None:
    world = Waiting(30_000)
    world.gateway.worker_availability = lambda binding: worker
    world.client.data_received(PING)
    world.client.writer.flush()
    assert reply in world.wire.written and world.wire.is_open and not world.binding.pending


@pytest.mark.parametrize("keepalive_ms", [30_000, 300_000])
def test_unanswered_requests_time_out(keepalive_ms: int) -> None:
    world = Waiting(keepalive_ms)
    asked = {}
    for then in (1.0, 2.0, 2.25, 40.0, 100.0, 101.0):
        world.until(then)
        world.client.data_received(b'{"msg":"a"}\n')
        asked[world.binding.sequence] = then
    world.until(200.0)
    waited = {sequence: now - asked[sequence] for sequence, now in world.timed_out}
    assert waited.keys() == asked.keys()
    assert all(REPLY_TIMEOUT_S <= wait <= REPLY_TIMEOUT_S + 2 * STEP_S for wait in waited.values()), waited


def test_a_client_gets_keepalives_until_its_request_is_answered() -> None:
    world = Waiting(30_000, b'{"msg":"hello","waiting_ms":1000}\n')
    world.until(10.0)
    world.client.data_received(b'{"msg":"a"}\n')
    for _ in range(20):
        world.until(world.clock.now + 1.25)
        world.client.writer.flush()
        assert world.wire.written.endswith(b'{"msg":"keepalive"}\n')
        world.wire.written = b""
    world.binding.pending.clear()
    world.until(world.clock.now + 20)
    world.client.writer.flush()
    assert world.wire.written == b""


PING_FRAME, PONG_FRAME = b"\x89\x00", b"\x8a\x80" + bytes(4)


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_websocket_that_does_not_answer_pings_is_closed(is_busy: bool) -> None:
    """Its proxy may keep the connection open for ever, and take what is sent."""
    world = Waiting(30_000, UPGRADE, REQUEST_FRAME)
    for second in range(1, 200):
        world.until(float(second))
        if is_busy:
            world.client.writer.send({"msg": "event"})
        world.client.writer.flush()
        if PING_FRAME in world.wire.written:
            world.client.data_received(PONG_FRAME)
        assert (b'"keepalive"' in world.wire.written) is (PING_FRAME in world.wire.written and not is_busy)
        world.wire.written = b""
    assert not world.client.machine.is_closed
    world.until(200.0 + 2 * 30)
    assert world.client.machine.is_closed
    assert (1012).to_bytes(2, "big") + b"no answer to a ping" in world.wire.written


def test_the_ping_timeout_is_suspended_while_reading_is_paused() -> None:
    world = Waiting(30_000, UPGRADE, REQUEST_FRAME)
    world.until(31.0)
    assert PING_FRAME in world.wire.written
    world.client.pause_writing()  # the client reads slowly, so the gateway does not read its pong either
    world.client.writer._queue = [bytes(LIMITS.unsent_bytes)]
    world.client.process()
    world.until(300.0)
    world.client.resume_writing()
    world.until(335.0)
    assert not world.client.machine.is_closed
    world.until(365.0)
    assert world.client.machine.is_closed


def upload(world: Waiting, data: bytes, bytes_per_s: int) -> None:
    for start in range(0, len(data), bytes_per_s):
        world.client.data_received(data[start : start + bytes_per_s])
        world.until(world.clock.now + 1)


@pytest.mark.parametrize("is_websocket", [False, True])
@pytest.mark.parametrize(("bytes_per_s", "arrives"), [(2_000, True), (150, True), (90, False)])
def test_an_upload_may_take_as_long_as_it_makes_progress(
    is_websocket: bool, bytes_per_s: int, arrives: bool
) -> None:
    message = b'{"msg":"save","text":"%s"}' % (b"x" * 60_000)
    if is_websocket:
        world = Waiting(30_000, UPGRADE, REQUEST_FRAME)
        data = b"\x81\xfe" + len(message).to_bytes(2, "big") + bytes(4) + message
    else:
        world = Waiting(30_000)
        data = message + b"\n"
    for _ in range(2):
        world.binding.pending.clear()
        upload(world, data, bytes_per_s)
        assert bool(world.binding.pending) is arrives
        assert world.client.machine.is_closed is not arrives


def test_control_frames_do_not_keep_an_incomplete_message_forever() -> None:
    world = Waiting(30_000, UPGRADE, REQUEST_FRAME)
    first_fragment = b"\x01\x81" + bytes(4) + b"{"
    long_pong = b"\x8a\xfd" + bytes(4 + 125)
    upload(world, first_fragment + long_pong * 1_000, 4_000)
    assert world.client.machine.is_closed


def test_the_time_for_a_login_begins_after_the_websocket_handshake() -> None:
    clock = Clock()
    client = connected(fake_gateway(clock), Wire())
    clock.now = 3.0
    client.data_received(UPGRADE)
    client.check_deadlines(7.0)
    assert not client.machine.is_closed
    client.check_deadlines(8.0)
    assert client.machine.is_closed


def test_an_idle_client_is_checked_once_per_keepalive() -> None:
    world = Waiting(300_000)
    world.until(300.0)
    world.deadline_checks = 0
    world.until(3_300.0)
    assert world.deadline_checks == 10


def test_a_client_with_too_many_kept_values_is_disconnected() -> None:
    gateway = fake_gateway(Clock())
    wire = Wire()
    client = connected(gateway, wire)
    client.data_received(PING)
    client.pause_writing()
    for key in ("first", "second", "third"):
        assert not client.machine.is_closed or key == "third"
        changes: list[Value] = [{"from": "ann", "key": key, "value": "x" * (BURST_BYTES // 2)}]
        client.writer.keep_volatile(Broadcast(pack({"msg": "room.state", "room": "a", "changes": changes})))
    assert b'"code":1013' in wire.written and b"room.state" not in wire.written
    assert client.machine.is_closed and gateway.counts == Counts(too_slow=1)


@pytest.mark.parametrize(
    ("encoding", "hello"),
    [
        (Encoding.CLASSIC, b"msg:hello\n\n"),
        (Encoding.XML, b'<m msg="hello"/>\0'),
        (Encoding.JSON, b'{"msg":"hello"}\n'),
    ],
)
def test_goodbye_is_sent_in_the_encoding_of_the_client(encoding: Encoding, hello: bytes) -> None:
    wire = Wire()
    client = connected(fake_gateway(Clock()), wire)
    client.data_received(hello)
    client.close(CloseConnection(CloseCode.RECONNECT, "stopping", send_goodbye=True))
    assert encode(encoding, {"msg": "goodbye", "code": 1012, "reason": "stopping"}) in wire.written


async def _events_after_the_end() -> tuple[bytes, Any]:
    loop = asyncio.get_running_loop()
    ours, theirs = socket.socketpair()
    theirs.settimeout(10)
    gateway = fake_gateway(loop)
    _, client = await loop.create_connection(lambda: ClientProtocol(gateway), sock=ours)
    client.data_received(b'{"msg":"hello"}\n')
    client.writer.send_broadcast(Broadcast(pack({"msg": "first"})))
    client.close(CloseConnection(4003, "kicked", send_goodbye=True))
    client.writer.send_broadcast(Broadcast(pack({"msg": "late"})))
    client.writer.send({"msg": "later"})
    read = b""
    while data := await loop.run_in_executor(None, theirs.recv, 65_536):
        read += data
    theirs.close()
    while gateway.clients:
        await asyncio.sleep(0)
    return read, gateway


def test_a_websocket_gets_events_in_shared_frames_until_it_closes() -> None:
    loop, wire = Clock(), Wire()
    client = connected(fake_gateway(loop), wire)
    client.data_received(UPGRADE)
    client.bound()
    wire.written = b""
    event, long = Broadcast(pack({"msg": "event"})), Broadcast(pack({"msg": "x" * 200}))
    client.writer.send_broadcast(event)
    client.writer.send({"msg": "reply"})
    client.writer.send_broadcast(long)
    client.writer.flush()
    frames = b'\x81\x0f{"msg":"event"}\x81\x0f{"msg":"reply"}\x81\x7e\x00\xd2{"msg":"' + b"x" * 200 + b'"}'
    assert wire.written == frames
    wire.written = b""
    client.process_soon()  # so the client's messages wait, and it is closed later
    client.data_received(b"\x83\x80" + bytes(4))  # an invalid frame, which is answered with a close frame
    client.writer.send_broadcast(event)
    client.writer.flush()
    assert not client.machine.is_closed
    assert wire.written.startswith(b"\x88") and b"event" not in wire.written


def test_events_during_a_close_do_not_replace_the_last_messages() -> None:
    loop = new_event_loop()
    try:
        read, gateway = loop.run_until_complete(asyncio.wait_for(_events_after_the_end(), 20))
    finally:
        loop.close()
    lines = read.split(b"\n")
    assert [b"hello" in lines[0], b"first" in lines[1], b"goodbye" in lines[2], lines[3:]] == [True] * 3 + [
        [b""]
    ]
    assert gateway.counts.failed == 0


Talk = Callable[[Any, int], Awaitable[None]]


def served(talk: Talk, **more: Any) -> Any:
    """The simulated gateway on a real port, after `talk` has used it."""
    loop = new_event_loop()

    async def story() -> Any:
        gateway = fake_gateway(loop)
        vars(gateway).update(more)
        server = await loop.create_server(lambda: ClientProtocol(gateway), "127.0.0.1", 0)
        try:
            async with asyncio.timeout(20):
                await talk(gateway, server.sockets[0].getsockname()[1])
        finally:
            server.close()
        return gateway

    try:
        return loop.run_until_complete(story())
    finally:
        loop.close()


def test_a_client_that_reads_everything_is_never_too_slow() -> None:
    async def talk(gateway: Any, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b'{"msg":"hello"}\n')
        await reader.readline()
        (client,) = gateway.clients.values()
        for _ in range(40):  # a room's values, as three members can make them
            client.writer.send_broadcast(Broadcast(pack({"msg": "room.state", "x": "x" * 48_000})))
        await reader.readexactly(40 * 48_000)
        writer.close()

    assert served(talk).counts.too_slow == 0


def test_a_connection_that_ended_before_it_was_accepted_is_not_counted() -> None:
    async def talk(gateway: Any, port: int) -> None:
        for _ in range(20):
            with socket.create_connection(("127.0.0.1", port)) as made:
                made.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await asyncio.sleep(0.2)

    assert served(talk).connection_counts.total == 0


def test_tls_close_notify_is_a_half_close_and_a_long_client_hello_is_accepted(tmp_path: Path) -> None:
    issue(tmp_path, "x")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE

    async def talk(gateway: Any, port: int) -> None:
        for names in ([], [f"{number:0250}" for number in range(20)]):
            trusting.set_alpn_protocols(names)
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusting)
            writer.write(b'{"msg":"ping"}\n')
            assert b"ping" in await reader.readline()
            writer.close()
            async with asyncio.timeout(3):
                await writer.wait_closed()

    served(talk, tls_context=context, settings=ListenerSettings(limits=LIMITS, tls=True))
