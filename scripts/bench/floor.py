"""A lower bound for Python's cost: processes that only forward bytes, arranged like a cluster.

    python scripts/bench/floor.py PORT

Like a gateway and a worker, the first process holds the clients' WebSockets and the second one replies, with
the same event loop and a Unix socket between them. A stored change also goes through a third process, which
writes it to a file and sends it to two replicas that do the same; the reply is sent once either has
acknowledged. Nothing is decoded, validated, counted or retained. It handles only what `cs-cluster bench`
sends for the loads echo and commits, in frames masked with zeros. `scripts/bench/table --only ws,floor,one`
measures it.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import sys
import tempfile
from collections.abc import Awaitable, Callable
from typing import Any

import uvloop

HEAD = struct.Struct("<II")
"""The header of messages between the processes: client number and payload length."""
SWITCHED = (
    b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Accept: x\r\n\r\n"
)
LOGIN = b'{"msg":"login","status":0}'


class Peer(asyncio.Protocol):
    """One end of the socket between the processes."""

    def __init__(self) -> None:
        self.unread = b""
        self.transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        os._exit(0)

    def send(self, number: int, text: bytes) -> None:
        self.transport.write(HEAD.pack(number, len(text)) + text)

    def data_received(self, data: bytes) -> None:
        data, at = self.unread + data, 0
        while len(data) - at >= HEAD.size:
            number, size = HEAD.unpack_from(data, at)
            end = at + HEAD.size + size
            if end > len(data):
                break
            self.received(number, data[at + HEAD.size : end])
            at = end
        self.unread = data[at:]

    def received(self, number: int, text: bytes) -> None:
        """Handle one message."""
        raise NotImplementedError


class Worker(Peer):
    """The second process: answers, or sends a change to the log first."""

    def __init__(self, log: Peer) -> None:
        super().__init__()
        self.log = log

    def received(self, number: int, text: bytes) -> None:
        if text.startswith(b'{"msg":"room.send"'):
            self.log.send(number, text)
        else:
            is_login = text.startswith(b'{"msg":"login"')
            self.answer(number, LOGIN if is_login else text)

    def answer(self, number: int, text: bytes) -> None:
        """Reply, with the fields of the request."""
        after = b',"text"' if text.startswith(b'{"msg":"ping"') else b',"room"'
        self.send(number, text.replace(after, b',"status":0' + after, 1))


class Committed(Peer):
    """The second process's connection to the log."""

    worker: Worker

    def received(self, number: int, text: bytes) -> None:
        self.worker.answer(number, text)


class Copy(Peer):
    """A process that writes what arrives to a file, and sends it on: to `others`, or back."""

    def __init__(self, others: list[Peer]) -> None:
        super().__init__()
        self.others = others
        self.file = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115 - open until the process ends

    def received(self, number: int, text: bytes) -> None:
        self.file.write(text)
        for peer in self.others or [self]:
            peer.send(number, text)


class Acknowledged(Peer):
    """The third process's connection to a replica. The first acknowledgement commits a change."""

    log: Copy

    def __init__(self, waiting: set[bytes]) -> None:
        super().__init__()
        self.waiting = waiting

    def received(self, number: int, text: bytes) -> None:
        if text in self.waiting:
            self.waiting.discard(text)
        else:
            self.waiting.add(text)
            self.log.send(number, text)


class Replies(Peer):
    """The gateway's end of the socket: forwards replies to the clients."""

    def __init__(self) -> None:
        super().__init__()
        self.clients: list[Any] = []

    def received(self, number: int, text: bytes) -> None:
        size = len(text)
        head = b"\x81%c" % size if size < 126 else b"\x81\x7e" + size.to_bytes(2)
        self.clients[number].write(head + text)


class Client(asyncio.Protocol):
    """A client's WebSocket."""

    def __init__(self, replies: Replies) -> None:
        self.replies = replies
        self.number = -1
        self.unread = b""

    def connection_made(self, transport: Any) -> None:
        self.number = len(self.replies.clients)
        self.replies.clients.append(transport)

    def data_received(self, data: bytes) -> None:
        if data.startswith(b"GET "):
            self.replies.clients[self.number].write(SWITCHED)
            return
        data, at = self.unread + data, 0
        while len(data) - at >= 8:
            short = data[at + 1] & 0x7F
            begin = at + (6 if short < 126 else 8)
            end = begin + (short if short < 126 else int.from_bytes(data[at + 2 : at + 4]))
            if end > len(data):
                break
            self.replies.send(self.number, data[begin:end])
            at = end
        self.unread = data[at:]


Connect = Callable[[Peer, socket.socket], Awaitable[object]]


async def gateway(connect: Connect, pipe: socket.socket, port: int) -> None:
    """Run the gateway process."""
    replies = Replies()
    await connect(replies, pipe)
    await asyncio.get_running_loop().create_server(lambda: Client(replies), "127.0.0.1", port)


async def worker(connect: Connect, pipe: socket.socket, log: socket.socket) -> None:
    """Run the worker process."""
    committed = Committed()
    committed.worker = Worker(committed)
    await connect(committed, log)
    await connect(committed.worker, pipe)


async def log(connect: Connect, pipe: socket.socket, others: list[socket.socket]) -> None:
    """Run the log process or, without `others`, one of its two replicas."""
    waiting: set[bytes] = set()
    peers = [Acknowledged(waiting) for _ in others]
    copy = Copy(list(peers))
    for peer, other in zip(peers, others, strict=True):
        peer.log = copy
        await connect(peer, other)
    await connect(copy, pipe)


async def run(part: Callable[[Connect], Awaitable[None]]) -> None:
    """Serve until the process is ended."""
    loop = asyncio.get_running_loop()
    await part(lambda peer, pipe: loop.create_unix_connection(lambda: peer, sock=pipe))
    await asyncio.Event().wait()


def main() -> None:
    """Run all processes."""
    pipes = [socket.socketpair() for _ in range(4)]
    (to_worker, from_gateway), (to_log, from_worker), (to_one, one), (to_other, other) = pipes
    parts: list[Callable[[Connect], Awaitable[None]]] = [
        lambda connect: worker(connect, from_gateway, to_log),
        lambda connect: log(connect, from_worker, [to_one, to_other]),
        lambda connect: log(connect, one, []),
        lambda connect: log(connect, other, []),
    ]
    mine = [{from_gateway, to_log}, {from_worker, to_one, to_other}, {one}, {other}]
    for part, kept in zip(parts, mine, strict=True):
        if os.fork() == 0:
            for end in {end for pipe in pipes for end in pipe} - kept:
                end.close()
            uvloop.run(run(part))
    for end in {end for pipe in pipes for end in pipe} - {to_worker}:
        end.close()
    uvloop.run(run(lambda connect: gateway(connect, to_worker, int(sys.argv[1]))))


if __name__ == "__main__":
    main()
