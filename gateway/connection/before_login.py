"""Handles messages on a connection that has no session yet.

Invariant: workers get a user name only from the login provider. A token that it has verified is not
forwarded. With any other login, the worker gets the client's credentials as `proof`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from msgspec import Struct

from connserver.auth.identity import UserIdentity
from connserver.auth.resume_tokens import hashed
from connserver.cluster.messages import RequestKind
from connserver.cluster.messages.streams import LoginRequest
from connserver.errors import ClientError
from connserver.limits import LOGIN_LIMIT, MAX_CACHED_REPLIES, Limits
from connserver.protocol.encodings import Encoding
from connserver.protocol.ids import Groups
from connserver.protocol.model import Message, pack
from connserver.protocol.names import name_forms
from connserver.protocol.records import replace
from connserver.runtime.clock import ClusterClock
from connserver.runtime.rate_limits import AddressLimit
from connserver.system import HAS_RECEIVE_LOW_WATER
from gateway.admission import ClientRates
from gateway.authentication import Authenticator
from gateway.connection import replies
from gateway.connection.input_frames import FORMATS, WAKE_BYTES
from gateway.resume_secrets import ResumeSecrets
from gateway.routing import home_of_connection, home_of_token, home_of_user


@dataclass(slots=True)
class GatewayContext:
    """The settings and current groups, shared by all connections of a gateway. `wall` returns Unix seconds.
    `is_dev`: the cluster runs under `cs-cluster dev`.
    """

    limits: Limits
    groups: Groups
    keepalive_ms: int
    authenticator: Authenticator
    wall: Callable[[], float]
    is_dev: bool = False
    clock: ClusterClock = field(default_factory=ClusterClock)
    """The time for clients and for the input schedule."""
    secrets: ResumeSecrets = field(default_factory=ResumeSecrets)
    workers_may_pause: bool = False
    """A debugger can stop the workers, so requests never time out, and keepalives keep clients waiting."""
    rates: ClientRates = field(init=False)
    in_flight: int = field(init=False)
    logins: AddressLimit = field(init=False)

    def __post_init__(self) -> None:
        self.rates = ClientRates.of(self.limits)
        # with more requests in flight than kept replies, some could run twice after a failover
        self.in_flight = min(self.limits.requests_in_flight, MAX_CACHED_REPLIES)
        per_minute = self.limits.logins_per_minute
        self.logins = AddressLimit(LOGIN_LIMIT, "logins", per_s=per_minute / 60, burst=per_minute)


class LocalReply(Struct, frozen=True):
    """The gateway answers the message by itself."""

    reply: Message


class FirstRequests(Struct, frozen=True):
    """Forward these requests, as (kind, body), to this group. `begins_session`: they contain a login or a
    resume."""

    group: int
    items: list[tuple[int, bytes]]
    begins_session: bool


class Greeting(Struct, frozen=True):
    """What a client's `hello` means for its login. `line`: see `LoginRequest`."""

    build: int = 0
    line: bool = False


NO_GREETING: Final = Greeting()


def handle_before_login(
    message: Message,
    number: int,
    address: str,
    encoding: Encoding,
    context: GatewayContext,
    greeting: Greeting = NO_GREETING,
) -> LocalReply | FirstRequests:
    """Handle a message before login. Raises ClientError if it is invalid or needs a session.

    `number` is the connection's number. `address` and `greeting` are the client's.
    """
    match message["msg"]:
        case "hello":
            reply = replies.hello(message, context.limits, context.keepalive_ms, context.clock)
            if accepts_padding(message, encoding):
                reply["wake_bytes"] = WAKE_BYTES
            reply["line"] = True
            if context.is_dev:
                reply["dev"] = True
            return LocalReply(reply)
        case "ping":
            return LocalReply(replies.ping(message))
        case "time":
            return LocalReply(replies.time(message, context.clock))
        case "methods":
            group = home_of_connection(number, context.groups)
            return FirstRequests(group, [(RequestKind.CALL, pack(message))], begins_session=False)
        case "login":
            identity = _identify(message, address, context)
            # the token has been verified; it must not get into any log
            shown = {name: value for name, value in message.items() if name != "token"}
            return _login(identity, shown, number, address, encoding, context, greeting)
        case "session.resume":
            return _resume(message, number, address, encoding, context, greeting.build)
        case method if not context.authenticator.implicit or method == "logout":
            raise ClientError("unauthorized", f"{method!s} needs a session: send `login` first")
    implicit = _login(_identify({}, address, context), None, number, address, encoding, context, greeting)
    implicit.items.append((RequestKind.CALL, pack(message)))
    return implicit


def accepts_padding(hello: Message, encoding: Encoding | None) -> bool:
    """Whether this `hello` offers padding, and the gateway can make use of it."""
    return HAS_RECEIVE_LOW_WATER and hello.get("padding") is True and encoding in FORMATS


def _identify(message: Message, address: str, context: GatewayContext) -> UserIdentity:
    """Count a login for its address, whether it succeeds or not, and find its user."""
    now = context.clock.monotonic()
    if (limited := context.logins.refusal(address, now)) is not None:
        raise limited
    try:
        # an Undecided login is counted when it is retried
        identity = context.authenticator.identify(message, context.wall())
    except ClientError:
        context.logins.count(address, now)
        raise
    context.logins.count(address, now)
    return identity


def _login(
    identity: UserIdentity,
    message: Message | None,
    number: int,
    address: str,
    encoding: Encoding,
    context: GatewayContext,
    greeting: Greeting,
) -> FirstRequests:
    if message is not None and identity.proof is not None:
        message = _head(message)  # its other fields are credentials, which travel only as `proof`
    digest = context.secrets.digest(number)
    login = replace(
        login_of(identity, address),
        next=digest,
        encoding=int(encoding),
        message=message,
        build=greeting.build,
        line=greeting.line,
        arrived=context.clock(),
    )
    group = home_of_user(login.user, context.groups)
    return FirstRequests(group, [(RequestKind.LOGIN, pack(login.fields()))], begins_session=True)


def prepare_relogin(message: Message, address: str, context: GatewayContext) -> Message:
    """Prepare a login on a connection that already has a session: the worker gets the identity, not the
    token.

    Raises ClientError if it is rejected, and Undecided if it must be retried later.
    """
    login = login_of(_identify(message, address, context), address)
    return {**_head(message), **login.fields()}


def login_of(identity: UserIdentity, address: str) -> LoginRequest:
    """Describe an identity and its client's address to a worker."""
    name, *others = name_forms(identity.user)
    return LoginRequest(
        user=name,
        roles=[*identity.roles],
        address=address,
        other_names=others,
        until=identity.until,
        claims=identity.claims,
        proof=identity.proof,
    )


def _head(message: Message) -> Message:
    return {name: message[name] for name in ("msg", "id") if name in message}


def _resume(
    message: Message, number: int, address: str, encoding: Encoding, context: GatewayContext, build: int
) -> FirstRequests:
    argument = message.get("resume")
    token = argument if isinstance(argument, str) else ""
    try:
        group = home_of_token(token, context.groups)
    except ValueError as error:
        raise ClientError("session_expired", str(error)) from None
    body: Message = {
        "resume": hashed(token),
        "next": context.secrets.digest(number),
        **replies.resume_arguments(message),
        "encoding": int(encoding),
        "address": address,
        "message": _head(message),
    }
    if build:
        body["build"] = build
    return FirstRequests(group, [(RequestKind.RESUME, pack(body))], begins_session=True)
