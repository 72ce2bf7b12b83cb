"""Reads the final state after a trial, as a client does."""

from __future__ import annotations

import contextlib
import socket
import time
from typing import Any, Final

from connserver.protocol.close_codes import CloseCode
from tests.failures import workloads
from tests.failures.nodes import World
from tests.failures.transcript import OPENED, RECEIVED, SENT, Part, Transcript
from tests.failures.wire import JSON, Fields, MessageSplitter, frame
from tests.failures.workloads import AUDITOR

ANSWER_S: Final = 30.0


class Redirected(ConnectionError):
    """The gateway told its client to reconnect to another one."""


class Auditor:
    """A blocking client that records its bytes in the transcript.

    If a gateway redirects it, it resumes at the next one, as the protocol requires. Any other disconnect is
    an error.
    """

    def __init__(self, world: World, transcript: Transcript, user: str, room: str = "") -> None:
        number = 1 + max((part.number for part in transcript.parts), default=-1)
        self._part = Part(number, user, AUDITOR, JSON, room=room)
        transcript.parts.append(self._part)
        self._transcript = transcript
        self._gateways = world.gateways
        self._asked = self._seq = self._connection = 0
        self._token = ""
        self._answer: Fields | None = None
        self._enter()

    def __enter__(self) -> Auditor:
        return self

    def __exit__(self, *exception: object) -> None:
        self._socket.close()

    def ask(self, msg: str, **fields: Any) -> Fields:
        """Send a request, and return its reply; TimeoutError or OSError if none arrives."""
        self._asked += 1
        while True:
            try:
                return self._exchange({"msg": msg, **fields, "id": self._asked})
            except Redirected:
                self._enter()

    def listen(self, last: int) -> None:
        """Receive room events up to this `seq`."""
        while self._seq < last:
            try:
                self._receive()
            except Redirected:
                self._enter()

    def _enter(self) -> None:
        """Log in or resume at the next gateway that accepts clients."""
        entry: Fields = {"msg": "login", "user": self._part.user}
        if self._token:
            rooms = [{"room": self._part.room, "seq": self._seq}] if self._seq else []
            entry = {"msg": "session.resume", "resume": self._token, "rooms": rooms}
        for _ in self._gateways:
            self._connect()
            with contextlib.suppress(Redirected):
                self._token = str(self._exchange(entry).get("resume", ""))
                return
        raise ConnectionError("all gateways refuse clients")

    def _connect(self) -> None:
        address = self._gateways[(self._part.number + self._connection) % len(self._gateways)]
        self._connection += 1
        self._cutter = MessageSplitter(JSON)
        self._goodbye: Fields = {}
        self._write(OPENED, b"")
        self._socket = socket.create_connection(address, timeout=ANSWER_S)

    def _exchange(self, message: Fields) -> Fields:
        data = frame(JSON, message)
        self._write(SENT, data)
        self._socket.sendall(data)
        self._answer = None
        while self._answer is None:
            self._receive()
        return self._answer

    def _receive(self) -> None:
        data = b"" if self._goodbye else self._socket.recv(65_536)
        if not data:
            self._socket.close()
            kind = Redirected if self._goodbye.get("code") == CloseCode.RECONNECT else ConnectionError
            raise kind(f"closed by the gateway: {self._goodbye.get('reason', 'without a goodbye')}")
        self._write(RECEIVED, data)
        for message in self._cutter.feed(data):
            if "status" in message:
                self._answer = message
            elif message["msg"] == "room.message":
                self._seq = int(message["seq"])
            elif message["msg"] == "goodbye":
                self._goodbye = message

    def _write(self, what: str, data: bytes) -> None:
        self._transcript.add(time.monotonic(), self._part.number, self._connection, what, data)


UNREAD: Final = "could not read"
READ_BY: Final = {"reader": "writer", "looker": "keeper"}
"""Roles that only read → those that have written what they read."""


def audit(world: World, transcript: Transcript) -> None:
    """Read everything that the clients have changed. If something cannot be read, the judge reports it."""
    asked: dict[tuple[str, str], tuple[str, str]] = {}
    for part in transcript.parts:
        if part.room:
            asked["talker", part.room] = f"{part.room}-audit", part.room
        if part.role != "talker":
            asked[READ_BY.get(part.role, part.role), part.user] = part.user, ""
    for (role, name), (user, room) in asked.items():
        try:
            with Auditor(world, transcript, user, room) as auditor:
                _look(auditor, role, name, room)
        except OSError as error:
            transcript.note(time.monotonic(), f"{UNREAD} {role} {name}: {error}")


def _look(auditor: Auditor, role: str, name: str, room: str) -> None:
    match role:
        case "writer":
            auditor.ask("count.get")
        case "appender":
            shown = auditor.ask("list.page", index=0)
            for number in range(1, -(-int(shown.get("value", 0)) // 128)):
                auditor.ask("list.page", index=number)
        case "giver":
            auditor.ask("gift.show")
        case "ringer":
            auditor.ask("bell.count")
        case "trader":
            auditor.ask("world.inventory")
        case "payer":
            auditor.ask("coin.show")
        case "keeper":
            for cell in workloads.cells(name):
                auditor.ask("cell.read", cell=cell)
        case "talker":
            joined = auditor.ask("room.join", room=room, history=256)
            auditor.listen(int(joined.get("seq", 0)))
