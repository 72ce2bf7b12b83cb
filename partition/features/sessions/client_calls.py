"""Runs the calls of clients exactly once, by a built-in method or a plugin's.

A call's *source* is its gateway, connection and sequence number. Its *key* is the client's integer `id`, or
else is derived from the source. The session's reply cache decides what happens to a call with that key:

    UNKNOWN ──runs──▶ PENDING (the reply is deferred) ──▶ ANSWERED ──evicted──▶ EXPIRED
       └──────────────runs and replies at once───────────────▲

Only an unknown call runs. A repeated one awaits the pending reply, gets the cached one, or gets `id_expired`.

A call that cannot start yet is *held* in memory, and passes through `receive` again later. That happens while
the session's previous call borrows objects, while an object that it needs is lent, and while joins are
throttled.

Invariants:

* A held call has had no effect, so a failover may lose it: its gateway sends it again.
* A session's calls start in order, so all calls behind a held one are held too. If a player sends `trade` and
  then `equip`, the second sees the traded sword. After STALLED_LOAN_S they go ahead, so that an outage of
  another group does not block the whole session.
"""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages import OutputKind
from connserver.errors import ClientError
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.model import Message, Value, unpack_trusted
from partition.features.core import Core
from partition.features.inputs.replies import InputReplies
from partition.features.sessions.auth.access import call_user_method
from partition.features.sessions.builtins import BUILTINS, ROOM_METHOD, BuiltinServices, describe_methods
from partition.features.sessions.held_calls import HeldCalls
from partition.features.sessions.initial_state_rates import InitialStateRates
from partition.features.sessions.reply_cache import CACHE_BYTES
from partition.features.sessions.session import Session, caller_of_session
from partition.kernel.executor import RequestMustWait
from partition.kernel.waiting.work import Repeat
from partition.messages.operations import Binding, TransactionEnded
from partition.messages.pending_requests import (
    PendingRequest,
    RequestKey,
    RequestSource,
    pack_reply,
    request_key,
)
from partition.objects.memory import Demand, MemoryLimitReached

USER_REPLY_BYTES: Final = 4 * CACHE_BYTES
"""The limit on a user's cached replies, across all sessions, while memory is short."""
ALWAYS_ALLOWED: Final = frozenset({"logout", "ping", "room.leave"})

_REPLY = OutputKind.REPLY  # looked up once, for the hot path


class ClientCalls:
    """Finds the session of a call, deduplicates the call by its ID, runs the method and sends the reply."""

    def __init__(
        self,
        services: BuiltinServices,
        held: HeldCalls,
        input_replies: InputReplies,
        initial_state_rates: InitialStateRates,
    ) -> None:
        self._services = services
        self._core = services.core
        self._held = held
        self._input_replies = input_replies
        self._initial_state_rates = initial_state_rates
        self._core.router.handle(TransactionEnded, self._on_transaction_ended)

    def is_repeated(self, gateway: int, connection: int, sequence: int, body: bytes) -> bool:
        """Whether this call has run or is in progress, so that it will not run again."""
        core = self._core
        session = core.sessions.at(gateway, connection)
        request_id = unpack_trusted(body).get("id")
        source = gateway, connection, sequence
        key = request_key(request_id, source)
        return session is not None and session.replies.find(key, source) is not None

    def receive(self, gateway: int, connection: int, sequence: int, body: bytes) -> None:
        """Run a call, hold it, or repeat the stored reply if it has run before."""
        core = self._core
        if self._input_replies.receipts:
            self._input_replies.send_receipts()  # clients without ids match replies by their order
        if self._held.calls and (gateway, connection) in self._held.calls:
            self._held.hold((gateway, connection), sequence, body)
            return
        session = core.sessions.at(gateway, connection)
        message = unpack_trusted(body)
        msg = str(message["msg"])
        request_id = message.get("id")
        if session is None:
            # Either the client has no session, or it has sent this behind a resume that awaits confirmation.
            # In that case, the gateway resends the call with the confirmation.
            if not self._services.sessions.connections.awaits_confirmation(gateway, connection):
                self._reply_without_session(gateway, connection, sequence, msg, request_id)
            return
        source = gateway, connection, sequence
        key = request_key(request_id, source)
        if (cached := session.replies.find(key, source)) is not None:
            # The gateway has resent the call after a failover, or the client after a reconnect.
            self._repeat_reply(session, message, key, cached, source)
            return
        request = PendingRequest(session.oid, key, source, msg, request_id)
        # Its reply may have been evicted, so running the request could execute it twice.
        if session.replies.is_expired(key):
            error = ClientError(
                "id_expired",
                f"the reply to id {key} is no longer cached, or the request arrived too late: it may have "
                "run",
            )
            core.turn.output(gateway, [connection], _REPLY, request.pack_error(error), sequence)
            return
        if session.transaction and self._awaits_transaction(session):
            self._held.hold((gateway, connection), sequence, body)
            return
        if msg == "room.join" and self._initial_state_rates.must_wait(session.user):
            self._held.hold((gateway, connection), sequence, body)
            return
        if core.dispatcher.memory is not None and (refusal := memory_refusal(core, session, msg, len(body))):
            core.reply_sender.reply(request, {}, refusal, durable=False)
            return
        try:
            if core.dispatcher.plugins.gates:
                self._services.sessions.gate.check_call(session, msg, message)
            self._run(session, request, message)
        except ClientError as error:
            core.reply_sender.reply(request, {}, error, durable=False)
        except RequestMustWait as blocked:
            if msg == "login":
                raise  # `waiting_logins` keeps the result of its background work
            self._held.hold((gateway, connection), sequence, body)
            core.executor.wait(blocked.obstacle, self._retry_held((gateway, connection)))

    def _repeat_reply(
        self, session: Session, message: Message, key: RequestKey, cached: RequestKey, source: RequestSource
    ) -> None:
        """Answer a duplicate from the entry `cached` of the reply cache."""
        core = self._core
        msg = str(message["msg"])
        memberships = self._services.sessions.memberships
        if msg == "room.leave":
            request = PendingRequest(session.oid, key, source, msg, message.get("id"))
            has_succeeded = session.replies[cached] == request.pack_reply({})
            room = str(message.get("room"))
            if has_succeeded and memberships.is_remote_room(room):
                memberships.repeat_leave_reply(room, request)
            else:
                core.reply_sender.repeat(session, cached, source)
            memberships.resumes.follow_repeated_leave(session, room)
            return
        if msg == "room.join" and (reply := session.replies[cached]) is not None:
            request = PendingRequest(session.oid, key, source, msg, message.get("id"))
            memberships.resumes.repeat_join_reply(session, reply, str(message.get("room")), request)
            return
        core.reply_sender.repeat(session, cached, source)
        method = core.plugins.methods.get(msg)
        is_transaction = method is not None and (method.callee or method).signature.borrows
        if is_transaction and session.replies[cached] is None:
            # It is still running. `session.transaction` is not stored, so a new primary learns only here
            # that the calls behind this one must wait.
            session.transaction = key, core.turn.world_time

    def _awaits_transaction(self, session: Session) -> bool:
        """Whether the session's last transaction still holds up its calls. If not, forget it."""
        assert session.transaction is not None
        key, since = session.transaction
        is_pending = key in session.replies and session.replies[key] is None
        is_recent = 0 <= self._core.turn.world_time - since <= STALLED_LOAN_S
        if is_pending and is_recent:
            return True
        session.transaction = None
        return False

    def _on_transaction_ended(self, ended: TransactionEnded) -> None:
        session = self._core.sessions.get(ended.session)
        # The session may have stopped waiting for that transaction, and begun another.
        if session is not None and session.transaction and session.transaction[0] == ended.key:
            session.transaction = None
            if session.binding in self._held.calls:
                self._core.executor.soon(self._retry_held(session.binding))

    def _retry_held(self, binding: Binding) -> Repeat:
        """Return the work that passes a connection's held calls to `receive` again."""
        return Repeat(binding, self._held.retry, (binding, self._core.ticks.has_time_left))

    def _run(self, session: Session, request: PendingRequest, message: Message) -> None:
        core = self._core
        builtin = BUILTINS.get(request.msg)
        method = core.dispatcher.plugins.methods.get(request.msg) if builtin is None else None
        if method is not None:
            if method.room:
                builtin = ROOM_METHOD
            elif method.rate_hz and not method.signature.borrows:
                # Wait before the rate limit counts the call, or its second attempt would count again.
                core.executor.hold_if_lent(session.user)
            if (method.callee or method).signature.borrows:
                session.transaction = request.key, core.turn.world_time
        if builtin is None:
            arguments = message.copy()
            del arguments["msg"]
            arguments.pop("id", None)
            caller = caller_of_session(session)
            outcome = call_user_method(core.outcomes, request.msg, arguments, caller, core.turn.now)
            if session.may_be_newcomer:
                core.newcomers.note_request(session.user, request.msg, outcome)
                session.may_be_newcomer = session.user in core.newcomers
            core.outcomes.apply(outcome, caller, request)
            return
        fields = builtin.run(self._services, session, request, message)
        if fields is not None:
            # A built-in that returns None sends its own reply, possibly from another group.
            core.reply_sender.reply(request, fields, None, durable=False)

    def _reply_without_session(
        self, gateway: int, connection: int, sequence: int, msg: str, request_id: Value
    ) -> None:
        core = self._core
        if msg == "methods":
            fields: Message = {
                "status": 0,
                "methods": describe_methods(core.plugins, frozenset(), logged_in=False),
            }
        else:
            fields = {**ClientError("unauthorized", f"{msg}: log in first").fields()}
        body = pack_reply(msg, request_id, fields)
        core.turn.output(gateway, [connection], _REPLY, body, sequence)


def memory_refusal(core: Core, session: Session, msg: str, size: int) -> MemoryLimitReached | None:
    """Why a request of `size` bytes would use up the worker's memory reserve, or None.

    A transaction checks the objects that it writes. Replies and the events of `room.send` are stored outside
    transactions, so they are checked here, before the request runs.
    """
    memory = core.dispatcher.memory
    stored = core.store.size
    if memory is None or memory.has_room(stored) or msg in ALWAYS_ALLOWED:
        return None
    try:
        if sum(other.replies.size for other in core.sessions.of_user(session.user)) > USER_REPLY_BYTES:
            memory.require_room(stored, "more replies to this user")
        if msg == "room.send":
            memory.check(Demand(size, size), stored)
    except MemoryLimitReached as error:
        return error
    return None
