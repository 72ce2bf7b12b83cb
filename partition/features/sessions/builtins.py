"""The methods every session has: hello, ping, time, logout, methods, room.*.

Each is a row of BUILTINS: its arguments and a function `(services, session, request, fields) → reply fields`.
The function returns None if the reply comes later, and raises ClientError to refuse.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypedDict

from msgspec import Struct

from connserver.errors import ClientError
from connserver.limits import (
    KEY_CHARS,
    LARGEST_INTEGER,
    MAX_CACHED_REPLIES,
    PROTOCOL_VERSION,
    ROOM_HISTORY,
    ROOM_NAME_CHARS,
    ROOM_VALUE_BYTES,
    ROOM_WHO_PAGE,
    ROOMS_PER_SESSION,
    Limits,
)
from connserver.protocol.conversion import convert
from connserver.protocol.hello import hello_fields, time_fields
from connserver.protocol.ids import named_id
from connserver.protocol.model import RESERVED, Message, Value, pack
from connserver.protocol.names import BENCH_ROOM_PREFIX, DRILL_ROOM_PREFIX, composed
from connserver.protocol.watch_rooms import WATCH_PREFIX, is_watch_room, resolve_watch_room
from partition.declared.plugin_table import PLAIN, PluginTable
from partition.features.core import Core
from partition.features.sessions.auth.access import veto_of
from partition.features.sessions.services import SessionServices
from partition.features.sessions.session import Session, caller_of_session
from partition.features.worlds.players import Players
from partition.kernel.handlers.arguments import Parameter, argument, describe_arguments
from partition.messages.operations import Send, Update, Who
from partition.messages.pending_requests import PendingRequest

UNDECLARED = ", because no plugin declares it; `open = true` under [rooms] in cluster.toml would open it"


class BuiltinServices(Struct, frozen=True, kw_only=True):
    """The services and settings that built-in methods use."""

    core: Core
    sessions: SessionServices
    players: Players
    limits: Limits
    keepalive_ms: int
    open_rooms: bool | None
    """None: undeclared rooms are open until a plugin is attached."""


Run = Callable[[BuiltinServices, Session, PendingRequest, Message], Message | None]


class Builtin(Struct, frozen=True):
    """A method that every client may call, whatever its roles.

    `rest` means that it accepts fields besides `arguments`. `opens_session` means that it is only for a
    connection without a session.
    """

    run: Run
    arguments: tuple[Parameter, ...] = ()
    rest: bool = False
    opens_session: bool = False


class Seen(TypedDict):
    """The newest event that a resuming client has of a room."""

    room: str
    seq: int


def _refuse_unknown(fields: Message, *also_known: str) -> None:
    known = {"msg", "id", *also_known, *(each.name for each in BUILTINS[str(fields["msg"])].arguments)}
    for name in fields:
        if name not in known:
            raise ClientError("bad_argument", f"{name}: {fields['msg']!s} has no such argument")


def _room(session: Session, fields: Message) -> str:
    room = fields.get("room")
    if isinstance(room, str) and room in session.rooms:
        return room  # a stored room can have its name as it was typed
    stored = composed(room) if isinstance(room, str) and len(room) <= ROOM_NAME_CHARS else ""
    if not 0 < len(stored) <= ROOM_NAME_CHARS:
        raise ClientError("bad_argument", f"room: must be a name of 1 to {ROOM_NAME_CHARS} characters")
    return stored


def _integer(fields: Message, name: str, default: int, largest: int) -> int:
    try:
        value = convert(fields.get(name, default), int)
    except ValueError:
        value = None
    if not isinstance(value, int) or not 0 <= value <= largest:
        raise ClientError("bad_argument", f"{name}: must be an integer from 0 to {largest}")
    return value


def _flag(fields: Message, name: str) -> bool | None:
    try:
        return bool(convert(fields[name], bool)) if name in fields else None
    except ValueError:
        raise ClientError("bad_argument", f"{name}: must be true or false") from None


def hello(services: BuiltinServices, session: Session, request: PendingRequest, fields: Message) -> Message:
    """Return the protocol version, limits and time. `open` lists the ids of the client's unanswered
    requests.
    """
    if fields.get("open") is not None:
        session.replies.set_pending_ids(_open_ids(fields["open"]))
    return hello_fields(
        fields,
        services.limits,
        services.keepalive_ms,
        services.core.turn.now,
        services.core.dispatcher.world_offset,
    )


def _open_ids(value: Value) -> frozenset[int]:
    try:
        ids = convert(value, list[int])
    except ValueError as error:
        raise ClientError("bad_argument", f"open: {error}") from None
    assert isinstance(ids, list)
    if len(ids) > MAX_CACHED_REPLIES:
        raise ClientError(
            "bad_argument",
            f"open: {len(ids)} ids, but only {MAX_CACHED_REPLIES} replies are kept: name the oldest",
        )
    return frozenset(ids)  # type: ignore[arg-type]  # they were converted


def ping(services: BuiltinServices, session: Session, request: PendingRequest, fields: Message) -> Message:
    """Echo the request's fields."""
    return {name: value for name, value in fields.items() if name not in RESERVED}


def time(services: BuiltinServices, session: Session, request: PendingRequest, fields: Message) -> Message:
    """The time of the server in Unix seconds."""
    return time_fields(services.core.turn.now, services.core.dispatcher.world_offset)


def methods(services: BuiltinServices, session: Session, request: PendingRequest, fields: Message) -> Message:
    """The methods that this session may call."""
    return {"methods": describe_methods(services.core.plugins, caller_of_session(session).roles)}


def logout(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """End the session; the connection is closed after the reply."""
    services.sessions.terminator.logout(session, request)
    if name := str(fields.get("next") or ""):
        services.sessions.player_limit.pass_on(session, named_id("user", name))
    return None


def login(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """Continue the session with a newer login. `fields` come from the gateway, which has checked it.

    Without a session, the gateway handles logins and resumes.
    """
    services.sessions.logins.refresh(session, request, fields)
    return None


def resume(services: BuiltinServices, session: Session, request: PendingRequest, fields: Message) -> Message:
    """Refused: a connection has one session."""
    raise ClientError(
        "conflict", f"this connection is already logged in as {session.name}: use a new connection"
    )


def room_join(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """Join a room, or find one of a kind. The room's group replies, and then sends `history` past events."""
    room = _room(session, fields)
    if is_watch_room(room):
        room = resolve_watch_room(room, services.core.plugins.watch_aliases)
    # A plain room has no declared kind. Any other passes unknown fields to its `on_join`.
    is_plain = services.core.plugins.room_kind(room) is PLAIN
    world = services.core.plugins.worlds.get(room)
    if world is None:
        _check_room_join(services, session, room, fields, is_plain=is_plain)
    elif is_plain:
        _refuse_unknown(fields, "claim", "chunks", "floors")
    history = _integer(fields, "history", 0, ROOM_HISTORY)
    _check_room_limits(services, session, room)

    if world is None:
        arguments = {
            name: value for name, value in fields.items() if name not in ("msg", "id", "room", "history")
        }
        services.sessions.memberships.join(session, room, request, arguments, history=history)
    else:
        # A world has no history, but every library asks for all of it when it rejoins its rooms.
        is_rejoin = "claim" in fields or history == ROOM_HISTORY
        rejoin_claim = _integer(fields, "claim", 0, LARGEST_INTEGER) if is_rejoin else None
        chunks = _flag(fields, "chunks")  # None, if omitted, is refused differently from False
        floors = bool(_flag(fields, "floors"))
        services.players.join(session, world, request, rejoin_claim, chunks, floors)
    return None


def _check_room_join(
    services: BuiltinServices, session: Session, room: str, fields: Message, *, is_plain: bool
) -> None:
    """Raise ClientError unless a client may join this room, which is not a world, with these fields."""
    if is_plain and "chunks" in fields:  # libraries send this only to join a world
        worlds = ", ".join(sorted(services.core.plugins.worlds)) or "none"
        raise ClientError("not_found", f"{room} is not a world; the worlds are: {worlds}")
    if not _is_open(services, room) and not _is_inside(services, session, room):
        why = UNDECLARED if is_plain else ""
        raise ClientError("forbidden", f"{room}: only plugins can add users to this room{why}")
    if is_plain:
        _refuse_unknown(fields)


def _is_inside(services: BuiltinServices, session: Session, room: str) -> bool:
    """Whether the player is in the room with this session or another, such as that of a closed tab."""
    return any(room in other.rooms for other in services.core.sessions.of_user(session.user) if not other.bot)


def _check_room_limits(services: BuiltinServices, session: Session, room: str) -> None:
    if not session.may_join(room):
        raise ClientError("conflict", f"this session is in {len(session.rooms)} rooms: leave one first")
    if _has_too_many_rooms(services, session, room):
        raise ClientError(
            "conflict", f"this user's sessions are in {ROOMS_PER_SESSION} rooms: leave one first"
        )


def _has_too_many_rooms(services: BuiltinServices, session: Session, room: str) -> bool:
    """Whether joining this room would exceed the limit on rooms across all of the user's sessions."""
    sessions = services.core.sessions.of_user(session.user)
    if sum(len(other.rooms) for other in sessions) < ROOMS_PER_SESSION:
        return False
    rooms: set[str] = set()
    for other in sessions:
        if room in other.rooms:
            return False
        if len(rooms) < ROOMS_PER_SESSION:
            rooms.update(other.rooms)
    return len(rooms) >= ROOMS_PER_SESSION


def room_leave(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """Leave a room, or cancel a search for one."""
    _refuse_unknown(fields)
    services.sessions.memberships.give_up(session, _room(session, fields), request)
    return None


def room_who(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """A page of the members' user names."""
    _refuse_unknown(fields)
    room = _room(session, fields)
    after = fields.get("after", "")
    if not isinstance(after, str):
        raise ClientError("bad_argument", "after: must be a user name")
    limit = _integer(fields, "limit", ROOM_WHO_PAGE, ROOM_WHO_PAGE)
    _require_member(session, room)
    _refuse_world(services, room)
    _ask(services, Who(room, after, limit, request))
    return None


def room_send(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message | None:
    """Send an event to every member."""
    room = _room(session, fields)
    _require_member(session, room)
    _require_open(services, room)
    own = {name: value for name, value in fields.items() if name not in ("msg", "id", "room")}
    for name in own:
        if name in RESERVED:
            raise ClientError("bad_argument", f"{name}: this field name is reserved: choose another")
    if services.core.plugins.guards and (
        veto := veto_of(services.core.outcomes, "speech", caller_of_session(session))
    ):
        raise veto
    _ask(services, Send(room, session.name, own, question=request))
    return None


def room_update(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> Message:
    """Set a volatile value."""
    _refuse_unknown(fields)
    room = _room(session, fields)
    key = fields.get("key")
    if not isinstance(key, str) or not 0 < len(key) <= KEY_CHARS:
        raise ClientError("bad_argument", f"key: must be a name of 1 to {KEY_CHARS} characters")
    _require_member(session, room)
    _require_open(services, room)
    value: Value = fields.get("value")
    if len(pack({"value": value})) > ROOM_VALUE_BYTES:
        raise ClientError("too_large", f"value: must have at most {ROOM_VALUE_BYTES} bytes")
    update = Update(room=room, session=session.oid, name=session.name, key=key, value=value)
    services.core.router.send_volatile(named_id("room", room), update)
    return {}


def _ask(services: BuiltinServices, question: Who | Send) -> None:
    """Forward a request to its room's group, which replies."""
    services.core.reply_sender.mark_pending(question.question)
    services.core.router.send(named_id("room", question.room), question)


def _require_member(session: Session, room: str) -> None:
    if room not in session.rooms:
        raise ClientError("forbidden", f"not a member of {room}: send room.join first")
    if is_watch_room(room):
        raise ClientError("forbidden", f"{room} only shows an object: call its methods on the client instead")


def _refuse_world(services: BuiltinServices, room: str) -> None:
    if room in services.core.plugins.worlds:
        raise ClientError(
            "forbidden", f"{room} is a world, in which clients only call their avatar's methods"
        )


def _is_open(services: BuiltinServices, room: str) -> bool:
    """Whether clients may join a room on their own and, if it is a plain room, send to it."""
    kind = services.core.plugins.room_kind(room)
    if kind is not PLAIN:
        return kind.declared.open
    if room.startswith((BENCH_ROOM_PREFIX, DRILL_ROOM_PREFIX, WATCH_PREFIX)):
        return True
    if services.open_rooms is None:
        return not services.core.plugins.plugins
    return services.open_rooms


def _require_open(services: BuiltinServices, room: str) -> None:
    """Raise unless clients may send to this room, which is true only of open plain rooms."""
    _refuse_world(services, room)
    kind = services.core.plugins.room_kind(room)
    if kind is PLAIN and not _is_open(services, room):
        raise ClientError("forbidden", f"{room}: only plugins can send to this room{UNDECLARED}")
    if kind is not PLAIN:
        methods = ", ".join(method.name for method, _ in kind.declared.methods) or "it has none"
        raise ClientError(
            "forbidden", f"clients can only call the methods of a room of kind {kind.name}: {methods}"
        )


def room_method(
    services: BuiltinServices, session: Session, request: PendingRequest, fields: Message
) -> None:
    """Call a method that a plugin declares for a room."""
    if "room" not in fields:
        kinds = [each.room for each in services.core.plugins.client_methods() if each.name == request.msg]
        noun = "world" if kinds[0] in services.core.plugins.worlds else "room"
        remedy = f"call it on the {noun} that you have joined, not on the client, or pass its name as `room`"
        raise ClientError("bad_argument", f"{request.msg} is a {noun} method of {', '.join(kinds)}; {remedy}")
    room = _room(session, fields)
    _require_member(session, room)
    world = services.core.plugins.worlds.get(room)
    method = (
        services.core.plugins.room_method(room, request.msg)
        if world is None
        else world.methods.get(request.msg)
    )
    if method is None:
        raise ClientError("unknown_method", f"{room} has no method {request.msg}")
    if world is not None:
        services.players.call(session, method, request, fields)
    else:
        services.sessions.memberships.call(session, room, request, fields, method)


_ROOM = argument("room", str)

BUILTINS: dict[str, Builtin] = {
    "hello": Builtin(
        hello,
        (
            argument("protocol", int, PROTOCOL_VERSION),
            argument("client", str, ""),
            argument("waiting_ms", int, None),
            argument("open", list[int], None),
        ),
    ),
    "ping": Builtin(ping, rest=True),
    "time": Builtin(time),
    "methods": Builtin(methods),
    "login": Builtin(
        login, (argument("user", str, ""), argument("token", str, "")), rest=True, opens_session=True
    ),
    "session.resume": Builtin(
        resume,
        (
            argument("resume", str),
            argument("n", int, None),
            argument("rooms", list[Seen], None),
        ),
        opens_session=True,
    ),
    "logout": Builtin(logout, (argument("next", str, ""),)),
    "room.join": Builtin(room_join, (_ROOM, argument("history", int, 0)), rest=True),
    "room.leave": Builtin(room_leave, (_ROOM,)),
    "room.who": Builtin(room_who, (_ROOM, argument("after", str, ""), argument("limit", int, ROOM_WHO_PAGE))),
    "room.send": Builtin(room_send, (_ROOM,), rest=True),
    "room.update": Builtin(room_update, (_ROOM, argument("key", str), argument("value", Any, None))),
}


ROOM_METHOD = Builtin(room_method, (_ROOM,), rest=True)
"""Runs the methods that plugins declare in the classes of rooms."""


def describe_builtins(*, logged_in: bool) -> list[Message]:
    """The built-in methods for `methods`; a client that is logged in needs none that opens a session."""
    return [
        {"name": name, **describe_arguments(builtin.arguments, builtin.rest)}
        for name, builtin in sorted(BUILTINS.items())
        if not (builtin.opens_session and logged_in)
    ]


def describe_methods(plugins: PluginTable, roles: frozenset[str], *, logged_in: bool = True) -> list[Value]:
    """The methods that a session with these roles may call: built-in ones, then those of plugins."""
    return [*describe_builtins(logged_in=logged_in), *plugins.describe(roles)]
