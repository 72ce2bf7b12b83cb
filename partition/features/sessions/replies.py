"""Sends the replies to clients' requests, whichever group produced them.

Invariant: a reply is cached in the entry that sends it, so a duplicate request gets the same reply. It goes
to the connection on which the request last arrived, and a gateway drops a second copy.
"""

from __future__ import annotations

from connserver.cluster.messages import OutputKind
from connserver.errors import NOT_NOW, ClientError
from connserver.protocol.model import Message
from partition.features.sessions.rejections import Rejections
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Answered, TransactionEnded
from partition.messages.pending_requests import PendingRequest, RequestKey, RequestSource

_REPLY = OutputKind.REPLY  # looked up once, for the hot path


class ReplySender:
    """Replies to requests, and tracks the sources of duplicates that arrive while a request is in
    progress.
    """

    def __init__(
        self, sessions: SessionRegistry, router: CallRouter, turn: TurnBuilder, rejections: Rejections
    ) -> None:
        self._rejections = rejections
        self._sessions = sessions
        self._router = router
        self._turn = turn
        self._repeated_from: dict[tuple[int, RequestKey], RequestSource] = {}
        router.handle(
            Answered, lambda answer: self.keep(answer.question, answer.body, is_sent=True, later=answer.later)
        )

    def repeat(self, session: Session, key: RequestKey, source: RequestSource) -> None:
        """Answer a duplicate request from the cache, or redirect the pending reply to `source`."""
        body = session.replies[key]
        if body is None:
            self._repeated_from[session.oid, key] = source
        else:
            self.send(source, body)

    def take_resent(self, request: PendingRequest) -> RequestSource | None:
        """Return the source of a duplicate on another connection, which the caller must then answer."""
        source = self._repeated_from.get((request.session, request.key))
        if source is None or source[:2] == request.source[:2]:
            return None
        return self._repeated_from.pop((request.session, request.key))

    def mark_pending(self, request: PendingRequest | None, *, durable: bool = True) -> None:
        """Mark a request as in progress until a later entry replies. With `durable`, the mark is logged."""
        session = self._sessions.get(request.session) if request is not None else None
        if request is not None and session is not None:
            session.replies.keep(request.key, None, durable=durable)

    def reply(
        self, request: PendingRequest, fields: Message, error: ClientError | None = None, *, durable: bool
    ) -> None:
        """Reply to a request. `durable` means that the request changed something.

        If the session is in another group, the reply is sent from here and cached there.
        """
        if error is not None:
            self._rejections.count(request.msg, request.session, error)
        body = request.pack(fields, error)
        later = error is not None and error.error in NOT_NOW
        if self._sessions.get(request.session) is None and not self._router.is_local(request.session):
            self.send(request.source, body)
            self._router.send(request.session, Answered(request, body, later))
            return
        self.keep(request, body, durable=durable, later=later)

    def received(self, request: PendingRequest) -> None:
        """Acknowledge the receipt of a request, without a result."""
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
        """Cache a reply in its session, and send it.

        `is_sent` means that it has already been sent to the request's original source. `later` marks a
        retryable error (NOT_NOW), after which the request's id can be used again.
        """
        source = request.source
        if self._repeated_from:
            source = self._repeated_from.pop((request.session, request.key), source)
        session = self._sessions.get(request.session)
        if session is not None and later:
            session.replies.allow_retry(request.key, source, body)
        elif session is not None:
            session.replies.keep(request.key, body, durable=durable)
        if not is_sent or source != request.source:
            self.send(source, body, reads=reads)
        if source != request.source and source[:2] == request.source[:2]:
            self.send(request.source, body, reads=reads)  # the gateway counts both as unanswered
        if session is not None and session.transaction:  # that of an object method ends only with its reply
            self._router.send_volatile(session.oid, TransactionEnded(session.oid, request.key))

    def send(self, source: RequestSource, body: bytes, *, reads: bool = True) -> None:
        """Send a packed reply without storing it."""
        gateway, connection, sequence = source
        self._turn.output(gateway, [connection], _REPLY, body, sequence, reads=reads)
