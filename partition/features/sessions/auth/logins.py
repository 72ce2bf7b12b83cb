"""Logins: who may log in, with which roles, and how many sessions a user can have.

A request that must wait raises one of these exceptions. `Group.request` passes it to `waiting_logins`, which
later *replays* it: the whole request runs again from its bytes.

    exception         waits for                             the replay
    LoginMustWait     the login handler's background work   runs the work's `then` in place of the handler
    GameFull          a slot under the limit on players     reuses the grant, and runs no login handler
    RequestMustWait   an object, such as a lent one         repeats the interrupted attempt

The stages before `_take_slot` can thus run several times for one login: the checks of limits, the gate, the
plugins' admission checks and, after RequestMustWait, the login handler or its `then`. What they have
committed is not undone. An effect that must happen once per login belongs after `authenticate`.
"""

from __future__ import annotations

from math import inf, sqrt
from typing import NamedTuple

from connserver.cluster.messages import OutputKind
from connserver.cluster.messages.streams import LoginRequest
from connserver.errors import ClientError
from connserver.limits import GUEST_ROLE, NEW_USER_LIMIT, SESSIONS_PER_USER, Limits
from connserver.plugin.results import Result
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.model import Message, Value
from connserver.protocol.records import convert, replace
from connserver.runtime.rate_limits import AddressLimit
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.auth.gate import Gate, TurnedAway
from partition.features.sessions.auth.login_handlers import bind_continuation, refuses_build
from partition.features.sessions.auth.name_logins import NameLogins
from partition.features.sessions.auth.token_roles import TokenRoles
from partition.features.sessions.capacity.player_limit import PlayerLimit
from partition.features.sessions.erasures import Erasures
from partition.features.sessions.newcomers import Newcomers
from partition.features.sessions.presence import Presence
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.termination import SessionTerminator
from partition.features.sessions.user_states import UserStates
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import Background, Outcome
from partition.kernel.handlers.invocation import Invocation, about_user
from partition.kernel.turn import TurnBuilder
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import Binding
from partition.messages.pending_requests import PendingRequest, pack_reply
from partition.objects.memory import MEMORY_LIMIT


class LoginGrant(NamedTuple):
    """The roles and claims that a login grants. `until` is when the token with these `roles` expires."""

    roles: frozenset[str] = frozenset()
    until: float = inf
    claims: Message = {}  # never changed


class LoginMustWait(Exception):
    """The login handler has returned the Reply of this background work; see `waiting_logins`."""

    def __init__(self, login: LoginRequest, work: Background) -> None:
        super().__init__(work.function)
        self.login = login
        self.work = work


class GameFull(Exception):
    """A verified login must wait for the limit on players; see `waiting_logins`."""

    def __init__(self, login: LoginRequest, user: int, grant: LoginGrant) -> None:
        super().__init__("the game is full")
        self.waited = Waited(login, grant, is_next=False)
        self.user = user


class Waited(NamedTuple):
    """A login that returns from the waiting line: at its turn (`is_next`), or else to be refused.

    It is not verified again, because a platform's ticket is valid only once, or only briefly.
    """

    login: LoginRequest
    grant: LoginGrant
    is_next: bool


STALE_LOGIN_S = 30.0
"""The credentials of a login that has waited for this long may have expired meanwhile."""

LOGINS_HZ = 0.1
"""The rate limit for repeated logins within a session."""


def new_user_limit(limits: Limits, groups: int) -> AddressLimit:
    """One group's share of `new_users_per_hour`.

    Names are spread over the groups at random, so each allows three standard deviations more at once.
    """
    share = limits.new_users_per_hour / groups
    burst = share + 3 * sqrt(share * (1 - 1 / groups))
    return AddressLimit(NEW_USER_LIMIT, "new users", per_s=share / 3600, burst=burst)


class Logins:
    """Opens sessions. The gateway has verified a login without a `proof`. A plugin's login handler verifies
    the others, except those that `names` decides.
    """

    def __init__(
        self,
        sessions: SessionRegistry,
        outcomes: GroupOutcomes,
        presence: Presence,
        terminator: SessionTerminator,
        user_states: UserStates,
        token_roles: TokenRoles,
        erasures: Erasures,
        newcomers: Newcomers,
        gate: Gate,
        player_limit: PlayerLimit,
        *,
        names: NameLogins,
        new_users: AddressLimit,
    ) -> None:
        self._sessions = sessions
        self._outcomes = outcomes
        self._presence = presence
        self._terminator = terminator
        self._user_states = user_states
        self._token_roles = token_roles
        self._erasures = erasures
        self._newcomers = newcomers
        self._gate = gate
        self.player_limit = player_limit
        self._names = names
        self._new_users = new_users
        # A replay passes through code that knows nothing of it, so these two cannot be parameters.
        # `WaitingLogins._continue` sets them for one request. Here, use `_result_for` and `_waited_for`.
        self.finished: tuple[LoginRequest, Background, Result] | None = None
        """During a replay after LoginMustWait: the login, its work, and the result. Otherwise None."""
        self.waited: Waited | None = None
        """During a replay after GameFull: the login, as it was verified. Otherwise None."""

    def login(self, gateway: int, connection: int, sequence: int, login: LoginRequest) -> None:
        """Open a session for a user. A repeated login gets the session that the first one opened."""
        binding = gateway, connection
        turn = self._sessions.turn
        session = self._sessions.at(gateway, connection)
        if session is None:
            user = named_id("user", login.user)
            is_new = self._outcomes.dispatcher.user_name(user) is None
            if login.other_names and is_new:
                # The user may exist under another spelling of the name, which the gateway tries next.
                turn.message(gateway, connection, OutputKind.OTHER_NAME, {}, sequence)
                return
            self._outcomes.executor.hold_if_lent(user)
            grant, error = self.authenticate(user, login.user, login, opens_session=True)
            if error is None:
                error = self._prepare_user(user, login.user)
            if error is not None:
                self._refuse(binding, sequence, login, error)
                return
            if is_new:
                self._new_users.count(login.address, self._outcomes.now)
                self._newcomers.add(user)
            else:
                self._newcomers.remove(user)
            session = self._open_session(user, binding, login, grant)
        send_binding(turn, session)
        self._user_states.send_own(session)
        fields = self._sessions.describe(session)
        if login.message is not None:  # an implicit login has no message to answer
            self._reply(binding, sequence, login.message, {"status": 0, **fields})

    def _open_session(self, user: int, binding: Binding, login: LoginRequest, grant: LoginGrant) -> Session:
        self._user_states.hold_changes(binding)
        session = self._sessions.open(
            user,
            login.user,
            grant.roles,
            binding,
            login.next,
            roles_until=grant.until,
            claims=grant.claims,
            build=login.build,
        )
        session.address = login.address
        self._token_roles.watch(session)
        self._presence.mark_online(session, is_new=True)
        self._presence.run_hook("on_join", session)
        return session

    def _refuse(self, binding: Binding, sequence: int, login: LoginRequest, error: ClientError) -> None:
        is_limited = error.code in (NEW_USER_LIMIT, MEMORY_LIMIT)
        if login.message is not None:
            self._reply(binding, sequence, login.message, {**error.fields()})
        elif is_limited or isinstance(error, TurnedAway):
            # Even after an implicit login, the client must learn why, and how long to wait.
            self._reply(binding, sequence, {}, {**error.fields()})

    def _reply(self, binding: Binding, sequence: int, message: Message, answer: Message) -> None:
        gateway, connection = binding
        data = pack_reply("login", message.get("id"), answer)
        self._sessions.turn.output(gateway, [connection], OutputKind.REPLY, data, sequence)

    def refresh(self, session: Session, request: PendingRequest, body: Message) -> None:
        """Refresh a session's roles and claims from a newer token.

        Raises ClientError if the login is refused, or is for another user.
        """
        if session.name not in (body.get("user"), *_names_in(body.get("other_names"))):
            reason = f"this connection is already logged in as {session.name}: use a new connection"
            raise ClientError("conflict", reason)
        login = replace(convert(body, LoginRequest), build=session.build)
        self._outcomes.executor.hold_if_lent(session.user)
        is_first_attempt = self._result_for(login) is None
        if is_first_attempt:
            # Rate-limited, or a client could use its session to guess passwords.
            limited = self._outcomes.dispatcher.too_often(session.oid, "login", LOGINS_HZ, self._outcomes.now)
            if limited is not None:
                raise limited
        grant, error = self.authenticate(session.user, session.name, login)
        if error is not None:
            raise error
        self._sessions.logged_in_again(session, grant.claims)
        self._token_roles.change(session, grant.roles, grant.until)
        fields = self._sessions.describe(session)
        del fields["resume"]  # the client already has its token
        self._outcomes.replies.reply(request, fields, durable=True)

    def authenticate(
        self, user: int, name: str, login: LoginRequest, *, opens_session: bool = False
    ) -> tuple[LoginGrant, ClientError | None]:
        """Return what a login grants, and the error if a plugin or a limit on new users refuses it.

        Raises LoginMustWait, RequestMustWait and, with `opens_session`, GameFull. Each causes a replay, so
        the request must not have had an effect yet.
        """
        # First, because a client forgets credentials that are rejected.
        if (restoring := self._gate.restore_refusal(user)) is not None:
            return LoginGrant(), restoring
        now = self._outcomes.now
        is_new = self._outcomes.dispatcher.user_name(user) is None
        if is_new:
            limited = self._new_user_refusal(login.address)
            if limited is not None:
                return LoginGrant(), limited

        grant, error = self._verify(user, name, login)
        if error is not None:
            is_stale = 0 < login.arrived <= now - STALE_LOGIN_S
            if is_stale and error.error == "unauthorized":
                # For example, a platform's ticket has expired during an outage.
                reason = "the login has waited too long to be verified; log in again"
                error = ClientError("unavailable", reason)
            return grant, error

        roles = grant.roles.union(self._sessions.granted_roles.get(user, ()))
        if opens_session:
            caller = Caller(user=user, session=0, name=name, roles=roles, build=login.build)
            error = self._gate.login_refusal(caller, login.address, grant.claims)
            if error is not None:
                return grant, error
        error = self._admission_refusal(name, replace(SYSTEM_CALLER, roles=roles, build=login.build))
        if error is not None:
            return grant, error
        if opens_session:  # last, so that nobody waits in line only to be refused
            error = self._take_slot(user, roles, login, grant)
            if error is not None:
                return grant, error

        if is_new and not opens_session:  # `login` can still refuse, so it counts the user itself
            self._new_users.count(login.address, now)
        self._names.record(user, name, login)
        return grant, None

    def _new_user_refusal(self, address: str) -> ClientError | None:
        """Return an error if this address has created too many users, or the memory is full."""
        limited = self._new_users.refusal(address, self._outcomes.now)
        if limited is not None:
            return limited
        dispatcher = self._outcomes.dispatcher
        if dispatcher.memory is not None and not dispatcher.memory.has_room(dispatcher.store.size):
            return dispatcher.memory.refusal("new users")
        return None

    def _take_slot(
        self, user: int, roles: frozenset[str], login: LoginRequest, grant: LoginGrant
    ) -> ClientError | None:
        """Apply the limit on players. Raises GameFull if the login should wait in line.

        A login that is refused later need not return its slot: each `SlotReport` counts the actual players.
        """
        waited = self._waited_for(login)
        is_next = waited is not None and waited.is_next
        if self.player_limit.admit(user, roles, is_next=is_next):
            return None
        if waited is not None and not is_next:  # its wait has ended before its turn
            return self._gate.full_refusal()
        if not self.player_limit.line.has_room_for(user):
            return self._gate.full_refusal()
        raise GameFull(login, user, grant)

    def _waited_for(self, login: LoginRequest) -> Waited | None:
        """Return how this login has left the waiting line, or None if it does not come from there."""
        if self.waited is not None and self.waited.login == login:
            return self.waited
        return None

    def _verify(self, user: int, name: str, login: LoginRequest) -> tuple[LoginGrant, ClientError | None]:
        """Check a login's credentials, unless the gateway or an earlier attempt has."""
        if (waited := self._waited_for(login)) is not None:
            return waited.grant, None
        roles = frozenset(login.roles or ())
        if login.proof is None:  # the gateway has verified it
            until = inf if login.until is None else login.until
            return LoginGrant(roles, until, login.claims), None
        if self._names.is_unverified(login):
            return LoginGrant(roles), self._names.refusal(user, name, login)
        fields = {**login.proof, "user": name}
        outcome = self._run_login_handler(user, fields, login.build, self._result_for(login))
        if outcome.deferred:
            (work,) = outcome.effects
            assert isinstance(work, Background)
            self._outcomes.apply_images(outcome)
            raise LoginMustWait(login, replace(work, address=login.address))
        self._outcomes.apply(outcome, SYSTEM_CALLER)
        grant = _grant_in(outcome.result)
        if GUEST_ROLE in roles:  # the gateway has generated the name, so nobody can return to it
            grant = grant._replace(roles=grant.roles | {GUEST_ROLE})
        return grant, outcome.error

    def _run_login_handler(
        self, user: int, fields: Message, build: int, finished: tuple[Background, Result] | None
    ) -> Outcome:
        """Run `@plugin.login` or, after the work for which it has waited, that work's `then`."""
        plugins = self._outcomes.plugins
        if plugins.login is None:
            reason = "no attached plugin has a @plugin.login callback, which this server requires"
            return Outcome(error=ClientError("unauthorized", reason))
        caller = replace(SYSTEM_CALLER, build=build)
        run = Invocation(policies.LOGIN, plugins.login, None, caller, partition=partition_of(user))
        if "build" in fields and refuses_build(plugins.login):
            reason = (
                "build: a login has no such argument; use the library's `build` option, or send it in `hello`"
            )
            return Outcome(error=ClientError("bad_argument", reason))
        if finished is None:
            run.arguments = fields
        else:
            try:
                run.method, run.positional, run.keywords = bind_continuation(
                    plugins, fields["user"], *finished
                )
            except ClientError as error:
                return Outcome(error=error)
        return self._decide(run)

    def _decide(self, invocation: Invocation) -> Outcome:
        """Run a handler that can refuse a login, and turn its refusal into the client's error."""
        outcome = self._outcomes.executor.execute_now(invocation)
        if (refusal := outcome.error) is not None and refusal.error == "refused":
            outcome.error = ClientError(
                "unauthorized", refusal.reason, code=refusal.code, retry_after_ms=refusal.retry_after_ms
            )
        return outcome

    def _result_for(self, login: LoginRequest) -> tuple[Background, Result] | None:
        """Return the background work for which this login has waited, and its result."""
        if self.finished is None:
            return None
        finished_login, work, result = self.finished
        if finished_login != login:
            # A request can release other held requests, which must not be authenticated by its result.
            return None
        return work, result

    def _admission_refusal(self, name: str, caller: Caller) -> ClientError | None:
        """Return why an authenticated user may not log in, such as a ban or an erasure in progress."""
        if (error := self._erasures.refusal(name)) is not None:
            return error
        for method in self._outcomes.plugins.admissions:
            outcome = self._decide(about_user(policies.CHECK, method, name, caller))
            self._outcomes.apply(outcome, caller)
            if outcome.error is not None:
                return outcome.error
        return None

    def _prepare_user(self, user: int, name: str) -> ClientError | None:
        """Create the user's object if needed; at the limit of sessions, end a disconnected one or refuse."""
        memory = self._outcomes.dispatcher.memory
        if memory is not None and not memory.admits_sessions(len(self._sessions)):
            return memory.refusal("more sessions")
        outcome = self._outcomes.dispatcher.open_user(user, name)
        self._outcomes.apply(outcome, SYSTEM_CALLER)
        if outcome.error is not None:
            return outcome.error
        sessions = [session for session in self._sessions.of_user(user) if not session.bot]
        if len(sessions) < SESSIONS_PER_USER:
            return None
        disconnected = [session for session in sessions if session.binding is None]
        if not disconnected:
            return ClientError("conflict", f"{name} already has {SESSIONS_PER_USER} sessions: log out of one")
        oldest = min(disconnected, key=lambda session: session.expires)
        self._presence.run_hook("on_expire", oldest)
        self._terminator.end(oldest)
        return None


def address_in(body: Message) -> str:
    """The client's address in a RESUME request, or "" if it has none."""
    return str(body.get("address", ""))


def _grant_in(login: Value) -> LoginGrant:
    if not isinstance(login, dict):
        return LoginGrant()
    until = login.get("until")
    claims = login.get("claims")
    return LoginGrant(
        frozenset(_names_in(login.get("roles"))),
        until if isinstance(until, (int, float)) else inf,
        claims if isinstance(claims, dict) else {},
    )


def _names_in(value: Value) -> list[str]:
    return [*map(str, value)] if isinstance(value, list) else []


def send_binding(turn: TurnBuilder, session: Session, n: int = 0) -> None:
    """Tell the gateway which session a connection has. `n` is the client's last direct event."""
    assert session.binding is not None
    gateway, connection = session.binding
    turn.message(gateway, connection, OutputKind.BOUND, {"resume": session.token, "n": n})
