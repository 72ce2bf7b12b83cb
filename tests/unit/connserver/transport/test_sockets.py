"""ZeroMQ connections that break without FIN or RST, and the scheduling of ZeroMQ's threads."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import zmq

from connserver.transport import sockets


class Link:
    """A proxy between a subscriber and a publisher. When it is cut, its connections stay open and silent."""

    def __init__(self) -> None:
        self._up = ""
        self._pumps: list[asyncio.Task[None]] = []
        self._cut: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []  # one that nobody holds is closed
        self.pinged = asyncio.Event()
        self.given_up: dict[str, asyncio.Event] = {
            "subscriber": asyncio.Event(),
            "publisher": asyncio.Event(),
        }

    @asynccontextmanager
    async def open(self, up: str) -> AsyncIterator[str]:
        """Proxy to this publisher, and yield the endpoint for the subscriber."""
        self._up = up
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        try:
            yield f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            for writer in self._writers:
                writer.transport.abort()

    def cut(self) -> None:
        """Silence all existing connections. New ones still work."""
        self._cut.update(self._pumps)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        port = int(self._up.rpartition(":")[2])
        up_reader, up_writer = await asyncio.open_connection("127.0.0.1", port)
        self._writers += [writer, up_writer]
        self._pumps += [
            asyncio.create_task(self._pump("subscriber", reader, up_writer)),
            asyncio.create_task(self._pump("publisher", up_reader, writer)),
        ]

    async def _pump(self, whose: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            try:
                data = await reader.read(65_536)
            except OSError:
                data = b""
            is_cut = asyncio.current_task() in self._cut
            if not data:
                if is_cut:
                    self.given_up[whose].set()
                else:
                    writer.close()
                return
            if not is_cut:
                writer.write(data)
                if b"PING" in data:
                    self.pinged.set()


@pytest.fixture
def context() -> Iterator[sockets.Context]:
    made = sockets.context()
    yield made
    made.destroy(linger=0)


@pytest.mark.posix("publishing over TCP is for several machines, which Windows does not support")
def test_both_ends_drop_a_broken_connection_and_reconnect(
    monkeypatch: pytest.MonkeyPatch, context: sockets.Context
) -> None:
    """A subscriber never sends and a publisher never reads, so neither would notice without heartbeats."""
    monkeypatch.setattr(sockets, "SUBSCRIBER_PING_MS", 50)
    monkeypatch.setattr(sockets, "SUBSCRIBER_LOST_MS", 200)
    publisher = sockets.publisher(context)
    up = sockets.bind(publisher, "tcp://127.0.0.1:*")

    async def heard(subscriber: sockets.Socket, word: bytes) -> None:
        while True:
            sockets.send(publisher, [b"t", word])
            if sockets.receive(subscriber) == [b"t", word]:
                return
            await asyncio.sleep(0.001)

    async def story() -> None:
        link = Link()
        async with link.open(up) as endpoint:
            subscriber = sockets.subscriber(context, endpoint, [b"t"])
            await heard(subscriber, b"before")
            await link.pinged.wait()
            link.cut()
            await link.given_up["publisher"].wait()
            await link.given_up["subscriber"].wait()
            await heard(subscriber, b"after")

    asyncio.run(asyncio.wait_for(story(), 30))


@pytest.mark.linux("it relies on TCP_USER_TIMEOUT")
def test_a_publisher_drops_a_subscriber_lost_before_its_first_heartbeat(
    monkeypatch: pytest.MonkeyPatch, context: sockets.Context
) -> None:
    """Its host was lost right after it had subscribed."""
    monkeypatch.setattr(sockets, "SUBSCRIBER_PING_MS", 60_000)
    monkeypatch.setattr(sockets, "SUBSCRIBER_LOST_MS", 200)
    publisher = sockets.publisher(context)
    monitor = publisher.get_monitor_socket(zmq.EVENT_DISCONNECTED)
    monkeypatch.setattr(sockets, "SOCKET_HIGH_WATER", 1)  # reads no more than it is asked for
    subscriber = sockets.subscriber(context, sockets.bind(publisher, "tcp://127.0.0.1:*"), [b"t"])
    while not subscriber.poll(1):
        sockets.send(publisher, [b"t"])
    for _ in range(200):
        sockets.send(publisher, [b"t", bytes(100_000)])
    assert monitor.poll(30_000)
    publisher.disable_monitor()


@pytest.mark.linux("it relies on TCP_USER_TIMEOUT")
def test_a_dealer_replaces_a_connection_that_accepts_no_data(
    monkeypatch: pytest.MonkeyPatch, context: sockets.Context
) -> None:
    """A full receive window stands in for dropped packets, which would need root."""
    monkeypatch.setattr(sockets, "DEALER_LOST_MS", 200)
    router = sockets.router(context)
    router.setsockopt(zmq.RCVHWM, 1)
    dealer, monitor = sockets.watched_dealer(context, b"me", sockets.bind(router, "tcp://127.0.0.1:*"))

    def next_event() -> sockets.Peer | None:
        assert monitor.socket.poll(30_000)
        return monitor.read(monitor.socket.recv_multipart())

    with closing(monitor):
        assert next_event() is sockets.Peer.CONNECTED
        for _ in range(200):
            dealer.send(bytes(100_000))
        assert [next_event(), next_event()] == [None, sockets.Peer.CONNECTED], "the peer has not exited"


@pytest.mark.slow
@pytest.mark.linux("it relies on TCP_USER_TIMEOUT")
def test_a_router_drops_a_connection_that_accepts_no_data_but_not_one_that_is_only_unread(
    monkeypatch: pytest.MonkeyPatch, context: sockets.Context
) -> None:
    monkeypatch.setattr(sockets, "DEALER_LOST_MS", 500)
    router = sockets.router(context)
    monitor = router.get_monitor_socket(zmq.EVENT_DISCONNECTED)
    endpoint = sockets.bind(router, "tcp://127.0.0.1:*")
    busy = sockets.dealer(context, b"busy", endpoint)
    monkeypatch.setattr(sockets, "SOCKET_HIGH_WATER", 1)
    dead = sockets.dealer(context, b"dead", endpoint)
    for dealer in (busy, dead):
        dealer.send(b"hello")
        identity, _ = router.recv_multipart()
        for _ in range(200):
            sockets.send(router, [identity, bytes(100_000)])
    for _ in range(200):
        busy.send(bytes(100_000))
    was_dropped = monitor.poll(30_000)
    router.disable_monitor()
    assert was_dropped
    for socket in (busy, router):
        assert all(socket.poll(30_000) and socket.recv_multipart() for _ in range(200))
        assert socket.get(zmq.TCP_KEEPALIVE) == 1, "or an idle connection could stay dead"


def _threads() -> set[Path]:
    """Return the ZeroMQ threads of this process."""
    threads = Path("/proc/self/task").iterdir()
    return {thread for thread in threads if (thread / "comm").read_text().startswith("ZMQbg")}


def _policies() -> set[int]:
    """Return the scheduling policies of a new context's threads."""
    before = _threads()
    context = sockets.context()
    router = sockets.router(context)  # they begin with the first socket, and are named when they are set up
    until = time.monotonic() + 30
    while len(begun := _threads() - before) < 2:
        assert time.monotonic() < until, begun
    policies = {os.sched_getscheduler(int(thread.name)) for thread in begun}
    router.close()
    context.term()
    return policies


@pytest.mark.linux("it checks SCHED_BATCH")
def test_zeromq_threads_use_batch_scheduling_where_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    assert _policies() == {os.SCHED_BATCH}
    assert os.sched_getscheduler(0) == os.SCHED_OTHER

    def forbidden(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "sched_setscheduler", forbidden)
    assert _policies() == {os.SCHED_OTHER}
