"""Blocking request and reply over a DEALER, for commands and threads that copy files between machines.

A request is repeated if its reply is lost with a connection, so requests must be idempotent. Each is one
frame that begins with its number, which the reply repeats.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

import zmq

from connserver.errors import ClusterError
from connserver.transport import sockets
from connserver.transport.sockets import SendResult

NUMBER_BYTES: Final = 8
RESEND_S: Final = 5.0
POLL_MS: Final = 100


class NoReply(ClusterError):
    """The other machine has not answered in time."""


def reply_to(request: bytes, answer: Callable[[bytes], bytes]) -> bytes:
    """Return the frame that answers a `Requester`'s frame."""
    return request[:NUMBER_BYTES] + answer(request[NUMBER_BYTES:])


class Requester:
    """Sends requests through `dealer`. It gives up early once `is_cancelled()`."""

    def __init__(self, dealer: sockets.Socket, is_cancelled: Callable[[], bool] = lambda: False) -> None:
        self._dealer = dealer
        self._is_cancelled = is_cancelled
        self._count = 0

    def ask(self, payload: bytes, timeout_s: float) -> bytes:
        """Return the reply to a request, or raise NoReply."""
        self._count += 1
        number = self._count.to_bytes(NUMBER_BYTES)
        resend_at = time.monotonic()
        deadline = resend_at + timeout_s
        while (now := time.monotonic()) < deadline and not self._is_cancelled():
            is_due = now >= resend_at
            events = self._dealer.poll(POLL_MS, zmq.POLLIN | (zmq.POLLOUT if is_due else 0))
            if events & zmq.POLLOUT and sockets.send(self._dealer, [number + payload]) is SendResult.YES:
                resend_at = now + RESEND_S
            while frames := sockets.receive(self._dealer):
                if frames[-1].startswith(number):
                    return frames[-1][NUMBER_BYTES:]
        raise NoReply(f"no reply within {timeout_s:g} s")
