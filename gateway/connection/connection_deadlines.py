"""The part of a connection's machine that limits how long logins, messages, replies and silence may take."""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.errors import ClientError
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.encodings import Encoding, read_head
from connserver.protocol.model import Message
from gateway.connection import replies
from gateway.connection.before_login import Rules
from gateway.connection.effects import (
    CloseConnection,
    ConnectionEffect,
    EffectQueue,
    SendKeepalive,
    SendPing,
    TimeOutRequests,
)
from gateway.connection.frames import Refuse
from gateway.connection.states import ConnectionState

REPLY_TIMEOUT_S: Final = 30.0
"""If a worker has not answered a request after this time, the gateway answers it with `timeout`."""

PING_EARLY: Final = 1 / 8
"""This part of `keepalive_ms` before a ping is due, it is sent along with a keepalive, so that an idle phone
wakes up once."""

LOGIN_PATIENCE_S: Final = 5.0
"""After this time a client that waits for its login gets no sign of life any more."""

HTTP_IDLE_S: Final = 75.0
"""An HTTP connection is closed after so long without a request, or if the client reads nothing of an answer.
Load balancers keep theirs for a minute, and must be the first to close them."""

LEAVING_S: Final = 1.0
"""A client that has sent a close frame gets the replies of requests that are not older than this."""

# looked up once: reading an enum member is slow in Python 3.11
_CLOSED = ConnectionState.CLOSED


class ConnectionDeadlines:
    """The state of one connection, and what follows from it as time passes.

    `ignores_input`: nothing is received any more. `_final_close`: how to close once everything received is
    answered. `_is_left`: the client has sent a close frame. `is_answering`: an HTTP request is being
    answered. `waiting_s`: while the client waits for a reply, it wants a sign of life after so much silence.
    """

    __slots__ = (
        "_final_close",
        "_is_left",
        "_open_since",
        "_out",
        "_pinged_at",
        "encoding",
        "ignores_input",
        "is_answering",
        "state",
        "waiting_s",
    )

    def __init__(self, now: float) -> None:
        self.state = ConnectionState.DETECTING
        self.encoding: Encoding | None = None
        self.ignores_input = False
        self.waiting_s = REPLY_TIMEOUT_S
        self._is_left = False
        self.is_answering = False
        self._open_since = now
        self._pinged_at = -inf
        self._final_close: CloseConnection | None = None
        self._out = EffectQueue()

    @property
    def is_closed(self) -> bool:
        """Whether messages are no longer received or answered."""
        return self.state is _CLOSED

    def check_deadlines(
        self,
        rules: Rules,
        now: float,
        *,
        unfinished: float | None,
        oldest: float,
        sent: float,
        received: float | None = None,
        refusal: Refuse | None = None,
    ) -> tuple[list[ConnectionEffect], float]:
        """The effects of all deadlines that have passed, and the time of the next one.

        `unfinished`: when an incomplete message began; `refusal`: how it is refused. `oldest`: when the
        oldest unanswered request was received (inf: none). `sent`: when something was last sent.
        `received`: the same, of a client that must answer pings.
        """
        limits = rules.limits
        keepalive_s = rules.keepalive_ms / 1000
        if unfinished is not None or self._awaits_reply(now, oldest):
            keepalive_s = min(keepalive_s, self.waiting_s)
        next_check = sent + keepalive_s
        if self._is_left and self._final_close is not None and now - oldest >= LEAVING_S:
            self._close(self._final_close)
            return self._out.take(), inf
        if self.state is _CLOSED:
            return [], inf
        if now >= next_check:
            if self.encoding is not None:
                self._out.add(SendKeepalive())
            next_check = now + keepalive_s
        if received is not None:
            next_check = min(next_check, self._check_silence(received, now, rules.keepalive_ms / 1000))
        if self.state in (ConnectionState.DETECTING, ConnectionState.OPEN) and oldest == inf:
            login_by = self._open_since + limits.login_ms / 1000
            if now >= login_by:
                self._time_out(f"no login within {limits.login_ms} ms", refusal)
            next_check = min(next_check, login_by)
        if self.state is ConnectionState.HTTP and unfinished is None and oldest == inf:
            idle_since = sent if self.is_answering else max(sent, self._open_since)
            if now - idle_since >= HTTP_IDLE_S:
                self._close(CloseConnection(CloseCode.NORMAL, "", send_goodbye=False))
            next_check = min(next_check, idle_since + HTTP_IDLE_S)
        if unfinished is not None:
            finish_by = unfinished + limits.message_ms / 1000
            if now >= finish_by:
                self._time_out(f"a message was incomplete after {limits.message_ms} ms", refusal)
            next_check = min(next_check, finish_by)
        if oldest != inf:
            if now - oldest >= REPLY_TIMEOUT_S:
                self._out.add(TimeOutRequests())
                next_check = now  # the next request may be due as well
            else:
                next_check = min(next_check, oldest + REPLY_TIMEOUT_S)
        return self._out.take(), next_check

    def _check_silence(self, received: float, now: float, keepalive_s: float) -> float:
        """Ping a silent client, and give it up if it does not answer; when to check again.

        A proxy keeps the connection of a client that has vanished open, so TCP does not notice it.
        """
        if self._pinged_at <= received:
            if now - received < keepalive_s * (1 - PING_EARLY):
                return received + keepalive_s
            self._out.add(SendPing())
            self._pinged_at = now
        elif now - self._pinged_at >= keepalive_s:
            self._close(CloseConnection(CloseCode.RECONNECT, "no answer to a ping", send_goodbye=False))
        return self._pinged_at + keepalive_s

    def _awaits_reply(self, now: float, oldest: float) -> bool:
        """Whether the client shall wait for a reply. If a login takes long, it shall try another gateway."""
        return oldest != inf and (self.state is ConnectionState.BOUND or now - oldest < LOGIN_PATIENCE_S)

    def _time_out(self, reason: str, refusal: Refuse | None) -> None:
        head: Message = {}
        if refusal is not None:
            head, reason = self._head_of_unfinished(refusal.data), refusal.reason
        if self.encoding is not None:
            self._out.send(replies.error_reply(head, ClientError("timeout", reason)))
        self._close(CloseConnection(CloseCode.POLICY, reason, send_goodbye=False))

    def _head_of_unfinished(self, data: bytes) -> Message:
        return read_head(self.encoding, data, is_whole=False) if self.encoding is not None and data else {}

    def _close(self, effect: CloseConnection) -> None:
        if self.state is not _CLOSED:
            self.state = _CLOSED
            self.ignores_input = True
            self._out.add(effect)
