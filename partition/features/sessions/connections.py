"""Handles disconnects and resumes, and gateways that crash or miss outputs.

Invariant: a connection that loses its session is closed, with the reason.
"""

from __future__ import annotations

from connserver.cluster.messages import OutputKind
from connserver.errors import ClientError
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.hello import read_build
from connserver.protocol.model import Message
from partition.features.sessions.auth.gate import Gate
from partition.features.sessions.auth.logins import address_in, send_binding
from partition.features.sessions.memberships import Memberships
from partition.features.sessions.presence import Presence
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.termination import close
from partition.features.sync.shared_state import SharedState
from partition.kernel.call_routing import CallRouter
from partition.messages.operations import Binding, EventsDropped
from partition.messages.pending_requests import pack_reply

EVENTS_LOST = "events were lost in transit: resume the session"


class Connections:
    """Binds sessions to connections."""

    def __init__(
        self,
        sessions: SessionRegistry,
        memberships: Memberships,
        presence: Presence,
        shared: SharedState,
        router: CallRouter,
        gate: Gate,
    ) -> None:
        self._sessions = sessions
        self._turn = sessions.turn
        self._memberships = memberships
        self._presence = presence
        self._shared = shared
        self._gate = gate
        self._unconfirmed: set[Binding] = set()
        """Connections whose gateway was asked to confirm that the client is still waiting for its resume."""
        router.handle(EventsDropped, self._on_events_dropped)

    # --- gateways ---

    def gateway_lost(self, gateway: int) -> None:
        """Disconnect the sessions of a gateway that is presumed dead, so that they wait for a resume."""
        self._unconfirmed = {binding for binding in self._unconfirmed if binding[0] != gateway}
        for session in self._sessions.all():
            if session.binding is not None and session.binding[0] == gateway:
                self._sessions.disconnect(session)
                self._presence.queue_loss(session)
                self._turn.end_if_large()

    def gateway_missed_outputs(self, gateway: int) -> None:
        """Make a live gateway's clients resume, because outputs for them were dropped."""
        for session in self._sessions.all():
            self._force_resume(session, gateway)
            self._turn.end_if_large()

    def _on_events_dropped(self, dropped: EventsDropped) -> None:
        """Make sessions resume, because another group has dropped room events for them."""
        for oid in dropped.sessions:
            session = self._sessions.get(oid)
            if session is not None:
                self._force_resume(session, dropped.gateway)

    def _force_resume(self, session: Session, gateway: int) -> None:
        if session.binding is not None and session.binding[0] == gateway:
            close(self._turn, gateway, session.binding[1], CloseCode.RECONNECT, EVENTS_LOST)
            self._sessions.disconnect(session)
            self._presence.queue_loss(session)

    # --- connections ---

    def on_closed(self, gateway: int, connection: int) -> None:
        """Handle a closed connection. Its session waits for a resume."""
        self._unconfirmed.discard((gateway, connection))
        session = self._sessions.at(gateway, connection)
        if session is not None:
            self._sessions.disconnect(session)
            self._presence.report_loss(session)

    def awaits_confirmation(self, gateway: int, connection: int) -> bool:
        """Whether the gateway will repeat the connection's requests, beginning with its resume."""
        return (gateway, connection) in self._unconfirmed

    def resume(self, gateway: int, connection: int, sequence: int, body: Message) -> None:
        """Bind a session to a client's new connection, or confirm an existing binding for a gateway
        (`rebind`).
        """
        binding = (gateway, connection)
        oid_text, _, digest = str(body["resume"]).partition(".")
        oid = int(oid_text, 16)
        if body.get("rebind"):
            self._rebind(binding, oid, digest, body)
            return
        message = body["message"]
        assert isinstance(message, dict)
        request = (gateway, connection, sequence)
        # A gateway resends a resume after a failover, and its replay must not be sent twice.
        if self._sessions.has_resumed(oid, request):
            return
        # An abandoned resume that arrives late would take the session from the client's live connection.
        if not body.get("confirmed") and self._sessions.may_be_abandoned(oid, digest, binding):
            self._unconfirmed.add(binding)
            self._turn.message(gateway, connection, OutputKind.CONFIRM, {}, sequence)
            return
        self._unconfirmed.discard(binding)
        error = self._admit_resume(oid, digest, body)
        resumed = None
        if error is None:
            resumed = self._sessions.resume(oid, digest, str(body["next"]), request)
        if resumed is None:
            error = error or ClientError(
                "session_expired", "the session has ended or the token is no longer valid: log in"
            )
            data = pack_reply("session.resume", message.get("id"), {**error.fields()})
            self._turn.output(gateway, [connection], OutputKind.REPLY, data, sequence)
            return
        session, former = resumed
        self._shared.user_states.hold_changes(binding)
        session.address = address_in(body)
        session.has_address = True
        if former is not None:
            close(self._turn, *former, CloseCode.REPLACED, "replaced")
        size_before = self._turn.size
        last_event = session.events.last
        last_received = body.get("n")
        if type(last_received) is int:
            last_event = min(last_received, last_event)
        send_binding(self._turn, session, last_event)
        self._shared.user_states.send_own(session)
        fields = {"status": 0, **self._sessions.describe(session)}
        data = pack_reply("session.resume", message.get("id"), fields)
        self._turn.output(gateway, [connection], OutputKind.REPLY, data, sequence)
        self._replay_direct(session, body)
        self._shared.rates.add(session.user, self._turn.size - size_before)
        self._memberships.resumes.resume(session, body.get("rooms"))
        self._presence.mark_online(session)

    def _admit_resume(self, oid: int, digest: str, body: Message) -> ClientError | None:
        """Apply the rate limit and the gates, and adopt the client's build if they let it in.

        An unknown session or a wrong token passes here, and `SessionRegistry.resume` refuses it.
        """
        session = self._sessions.get(oid)
        if session is None:
            return None
        error = self._shared.rates.refusal(session.user)
        if error is not None:
            return error
        if session.token_index(digest) < 0:
            return None
        build = read_build(body.get("build"))
        error = self._gate.resume_refusal(session, build, address_in(body))
        if error is None:
            session.build = build
        return error

    def _rebind(self, binding: Binding, oid: int, digest: str, body: Message) -> None:
        """Confirm the session that a gateway reports for one of its connections after a failover."""
        known = self._sessions.get(oid)
        if known is not None and known.binding is None:
            # The gateway was presumed dead, and its events have been dropped since.
            close(self._turn, *binding, CloseCode.RECONNECT, EVENTS_LOST)
            return
        session = self._sessions.rebind(oid, digest, binding)
        if session is not None:
            session.address = address_in(body)
            session.has_address = True
            self._replay_direct(session, body)
        else:
            close(self._turn, *binding, CloseCode.SESSION_EXPIRED, "session_expired")

    def _replay_direct(self, session: Session, body: Message) -> None:
        assert session.binding is not None
        gateway, connection = session.binding
        n = body.get("n")
        if type(n) is int:
            lost, events = session.events.since(n)
            if lost:
                gap: Message = {"msg": "session.gap", "from": n + 1, "to": n + lost}
                self._turn.message(gateway, connection, OutputKind.EVENT, gap)
            for event in events:
                self._turn.output(gateway, [connection], OutputKind.EVENT, event)
