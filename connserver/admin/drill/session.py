"""A session of a drill: a client of the client library that also records every message of its gateway.

The client library hides duplicates and handles gaps; a drill must count both, so events are recorded as they
arrive.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from math import inf
from typing import Final, Protocol

from connserver.client.effects import State
from connserver.client.reading import integer, text
from connserver.client.shell import Client
from connserver.errors import ClientError, SessionClosed, SessionOver
from connserver.limits import LARGEST_INTEGER
from connserver.protocol.model import Message

WINDOW: Final = 16
"""Unanswered operations of a session; the cluster keeps many more replies for a session."""
IN_DOUBT: Final = frozenset({"id_expired", "timeout"})
"""Errors after which it is unknown whether the operation was executed."""


class Journal(Protocol):
    """Records what a session has seen; implemented by `judge.Judge`."""

    def acked(self, session: str, op: str, seq: int, at: float) -> None:
        """The operation was acknowledged as the event `seq` of the room, at this monotonic time."""

    def doubted(self, op: str) -> None:
        """It is unknown whether the operation was executed."""

    def refused(self, op: str, error: str) -> None:
        """The operation failed with an error and is not repeated."""

    def joined(self, session: str, seq: int) -> None:
        """From now on the session gets the events of the room after `seq`."""

    def saw(self, session: str, seq: int, op: str) -> None:
        """The session has received this event."""

    def skipped(self, session: str, first: int, last: int) -> None:
        """The session was informed that it will not get these events."""


class DrillSession(Client):
    """One session in one room. It connects to `gateways` in this order, and logs in again if it expires."""

    def __init__(
        self, name: str, room: str, gateways: Sequence[str], token: str | None, journal: Journal
    ) -> None:
        # The highest build passes any gate that turns outdated clients away.
        super().__init__(
            *gateways, token=token, login_again=True, patience_s=inf, events=0, build=LARGEST_INTEGER
        )
        self.name = name
        self.room_name = room
        self.seq = 0
        """The greatest `seq` that was received."""
        self._journal = journal
        self._operations = 0
        self._running: dict[str, asyncio.Task[None]] = {}
        self._before_join: list[Message] | None = []
        """Events that arrived before the reply to the join, which has the first `seq` of the membership; None
        after that reply. After a reconnect events can come first, and again on the next connection."""

    async def enter(self, timeout_s: float) -> None:
        """Log in and join the room, each within `timeout_s`; else a ConnServerError or TimeoutError."""
        await self.open(timeout_s)
        async with asyncio.timeout(timeout_s):
            await self.join(self.room_name)

    @property
    def pending(self) -> int:
        """The number of unanswered operations."""
        return len(self._running)

    def operate(self) -> None:
        """Send an operation, unless the session is disconnected or has too many unanswered ones."""
        if self.state is not State.READY or self._before_join is not None or self.pending >= WINDOW:
            return
        self._operations += 1
        op = f"{self.name}/{self._operations}"
        self._running[op] = asyncio.create_task(self._operation(op))

    async def _operation(self, op: str) -> None:
        try:
            seq = await self.room(self.room_name).send(text=op)
        except SessionClosed:
            pass  # the drill is over
        except SessionOver:
            self._journal.doubted(op)
        except ClientError as error:
            if error.error in IN_DOUBT:
                self._journal.doubted(op)
            else:
                self._journal.refused(op, f"{error.code or error.error}: {error.reason}")
        else:
            self._journal.acked(self.name, op, seq, time.monotonic())
        finally:
            del self._running[op]

    # --- messages of the gateway ------------------------------------------------------------------------

    def _received(self, attempt: int, message: Message) -> None:
        self._record(message)
        super()._received(attempt, message)

    def _record(self, message: Message) -> None:
        kind = text(message, "msg")
        if "status" in message:
            if message["status"] == 0:
                self._answered(kind, message)
        elif message.get("room") != self.room_name:
            pass
        elif self._before_join is not None:
            self._before_join.append(message)
        elif kind == "room.message":
            seq = integer(message, "seq")
            self.seq = max(self.seq, seq)
            self._journal.saw(self.name, seq, text(message, "text"))
        elif kind == "room.gap":
            first, last = integer(message, "from"), integer(message, "to")
            self.seq = max(self.seq, last)
            self._journal.skipped(self.name, first, last)

    def _answered(self, kind: str, reply: Message) -> None:
        if kind == "login" or (kind == "session.resume" and self._before_join is not None):
            self._before_join = []
        elif kind == "room.join":
            self.seq = integer(reply, "seq")
            self._journal.joined(self.name, self.seq)
            arrived = self._before_join or []
            self._before_join = None
            for message in arrived:
                self._record(message)
