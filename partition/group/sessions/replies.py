"""Sends the replies to clients' requests, whichever group made them.

Invariant: a reply is stored in the entry that sends it, so that a repeated request gets the same one. It goes
to the connection from which the request came last; a gateway drops a second copy.
"""

from __future__ import annotations

from connserver.cluster.messages import OutputKind
from connserver.errors import NOT_NOW, ClientError
from connserver.protocol.model import Message
from partition.group.messaging.call_routing import CallRouter
from partition.group.messaging.operations import Answered
from partition.group.sessions.pending_requests import PendingRequest
from partition.group.sessions.reply_cache import RequestKey, RequestSource
from partition.group.sessions.session import Session
from partition.group.sessions.session_registry import SessionRegistry
from partition.group.turn import TurnBuilder

_REPLY = OutputKind.REPLY  # looked up once: members of an Enum are slow to reach in Python 3.11


class ReplySender:
    """Replies to requests, and remembers from where they were repeated while they were in progress."""

    def __init__(self, sessions: SessionRegistry, router: CallRouter, turn: TurnBuilder) -> None:
        self._sessions = sessions
        self._router = router
        self._turn = turn
        self._repeated_from: dict[tuple[int, RequestKey], RequestSource] = {}
        router.handle(
            Answered, lambda answer: self.keep(answer.question, answer.body, is_sent=True, later=answer.later)
        )

    def repeat(self, session: Session, key: RequestKey, source: RequestSource) -> None:
        """A known request came again: send the stored reply, or send it to `source` once it is made."""
        body = session.replies[key]
        if body is None:
            self._repeated_from[session.oid, key] = source
        else:
            self.send(source, body)

    def mark_pending(self, request: PendingRequest | None, *, durable: bool = True) -> None:
        """Note that a request is in progress: its reply comes in a later entry. `durable`: also store it."""
        session = self._sessions.get(request.session) if request is not None else None
        if request is not None and session is not None:
            session.replies.keep(request.key, None, durable=durable)

    def reply(
        self, request: PendingRequest, fields: Message, error: ClientError | None = None, *, durable: bool
    ) -> None:
        """Reply to a request. `durable`: it changed something.

        If its session is in another group, the client gets the reply from here, and it is stored there.
        """
        body, later = request.pack(fields, error), error is not None and error.error in NOT_NOW
        if self._sessions.get(request.session) is None and not self._router.is_local(request.session):
            self.send(request.source, body)
            self._router.send(request.session, Answered(request, body, later))
            return
        self.keep(request, body, durable=durable, later=later)

    def received(self, request: PendingRequest) -> None:
        """Reply that a request has arrived, and say nothing about its result."""
        self.keep(request, request.pack_reply({}), durable=False, reads=False)

    def keep(
        self,
        request: PendingRequest,
        body: bytes,
        *,
        durable: bool = True,
        reads: bool = True,
        is_sent: bool = False,
        later: bool = False,
    ) -> None:
        """Store a reply with its session, and send it.

        `is_sent`: another part has sent it to where the request came from at first. `later`: it is one of
        NOT_NOW.
        """
        session = self._sessions.get(request.session)
        if session is not None and later:
            session.replies.forget(request.key)
        elif session is not None:
            session.replies.keep(request.key, body, durable=durable)
        source = request.source
        if self._repeated_from:
            source = self._repeated_from.pop((request.session, request.key), source)
        if not is_sent or source != request.source:
            self.send(source, body, reads=reads)
        if source != request.source and source[:2] == request.source[:2]:
            self.send(request.source, body, reads=reads)  # the gateway counts both as unanswered

    def send(self, source: RequestSource, body: bytes, *, reads: bool = True) -> None:
        """Send a packed reply without storing it."""
        gateway, connection, sequence = source
        self._turn.output(gateway, [connection], _REPLY, body, sequence, reads=reads)
