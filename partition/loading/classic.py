"""Runs modules of the original ConnServer unchanged: `message = "name"`, `process(server, socket, message)`.

Such a module becomes an ordinary plugin with one method. What it sends are effects of that callback, so
nothing is sent if it raises, or before it has committed. It has the original's interface: text fields,
sockets, and rooms by name; docs/reference/classic.md compares it with that of other plugins.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any, Final, NoReturn

from connserver.config.plugin_manifest import Manifest
from connserver.errors import ClientError
from connserver.limits import KEY_CHARS, Limits
from connserver.plugin import Context, Object, Plugin
from connserver.plugin.declarations import MethodDeclaration
from connserver.plugin.rooms import RESERVED_PREFIXES
from connserver.plugin.source_lines import SourceLine
from connserver.plugin.values import outgoing_fields, unreserved
from connserver.protocol.conversion import to_text
from connserver.protocol.encodings import Encoding, decode
from connserver.protocol.ids import format_oid
from connserver.protocol.model import Message, Value, is_name
from partition.features.sessions.builtins import BUILTINS
from partition.loading.loader import import_entry

LIMITS: Final = Limits()

ENCODED: Final = {"msg:": Encoding.CLASSIC, "<msg": Encoding.XML, "{": Encoding.JSON}
"""How an encoded message begins, by encoding."""

Content = str | Mapping[str, Any]
"""What a module can send: a string, or a map of fields."""


def load_module(manifest: Manifest) -> Plugin:
    """A plugin that runs the module named by `entry`; PluginLoadError if the module is wrong."""
    with import_entry(manifest) as (package, module):
        plugin = _plugin_of(module, manifest)
    plugin.package = package
    return plugin


def _plugin_of(module: ModuleType, manifest: Manifest) -> Plugin:
    source = SourceLine(file=str(manifest.folder / manifest.entry), line=1)
    name = _checked_name(getattr(module, "message", None), source)
    process = getattr(module, "process", None)
    if not inspect.isfunction(process):
        source.refuse(f"{manifest.entry}: missing function process(server, socket, message)")
    source = SourceLine(file=process.__code__.co_filename, line=process.__code__.co_firstlineno)
    _check_process(process, source)
    plugin = Plugin(manifest.name, manifest.version)
    plugin.methods.append(
        MethodDeclaration(
            name=name, function=_callback(name, process), roles=frozenset(), rate_hz=0.0, source=source
        )
    )
    return plugin


def _checked_name(name: Any, source: SourceLine) -> str:
    if not isinstance(name, str) or not is_name(name):
        source.refuse(
            'a classic module must have a line like message = "name" for the message that it handles; a name '
            "has ASCII letters, digits, '_', '.' and '-'"
        )
    if name in BUILTINS or name.split(".")[0] in RESERVED_PREFIXES:
        source.refuse(f"message = {name!r}: this name belongs to a built-in method; choose another")
    return name


def _check_process(process: Callable[..., Any], source: SourceLine) -> None:
    if inspect.iscoroutinefunction(process) or inspect.isgeneratorfunction(process):
        source.refuse("process must be an ordinary function, without `async` and `yield`")
    try:
        inspect.signature(process).bind(None, None, None)
    except TypeError as error:
        source.refuse(f"process must have the parameters (server, socket, message): {error}")


def _callback(name: str, process: Callable[..., Any]) -> Callable[..., Any]:
    # the parameters have long names, because a client's field cannot have the same name as one of them
    def run(calling_context: Context, user_object: Object, **fields: Any) -> Message:
        socket = Socket(calling_context.user_name, user_object.oid, calling_context.session)
        message = Fields(name, fields)
        server = Server(calling_context, socket, name, frozenset(message.values()))
        returned = process(server, socket, message)
        if returned is not None:
            server.send(socket, returned)
        # The original's clients know only replies whose fields are the module's.
        return unreserved(outgoing_fields(server._reply or {}, "the reply"), "the reply")

    return run


class FieldMissing(ClientError, KeyError):
    """The module reads a field that the client did not send. If it is not caught, it is the client's
    error."""


class Fields(dict[str, str]):
    """The fields of a client's message. All values are strings, and nested ones have names with dots."""

    def __init__(self, name: str, fields: Mapping[str, Value]) -> None:
        super().__init__(msg=name)
        self._name = name
        for key, value in fields.items():
            self._put(key, value)

    def _put(self, key: str, value: Value) -> None:
        if len(key) > KEY_CHARS * 4:  # each nested value repeats the keys above it
            raise ClientError("bad_argument", f"{self._name}: the names of nested fields are too long")
        if isinstance(value, Mapping):
            for inner, item in value.items():
                self._put(f"{key}.{inner}", item)
        elif isinstance(value, list):
            for number, item in enumerate(value):
                self._put(f"{key}.{number}", item)
        else:
            self[key] = "" if value is None else to_text(value)

    def __missing__(self, key: str) -> NoReturn:
        raise FieldMissing("bad_argument", f"{self._name}: missing argument `{key}`")


class Socket:
    """A client's session, as an argument for the methods of `Server`; a module can keep it.

    `user`: the login name; `id`: of the session. Two sockets of the same session are equal.
    """

    __slots__ = ("_session", "_user", "id", "user")

    def __init__(self, user: str, oid: int, session: int) -> None:
        self.user = user
        self.id = format_oid(session)
        self._user = oid
        self._session = session

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Socket) and other._session == self._session

    def __hash__(self) -> int:
        return hash(self._session)

    def __repr__(self) -> str:
        return f"<socket {self.id} of {self.user}>"


class Server:
    """The functions that a module can use in one call of `process`; they have no effect if it raises."""

    __slots__ = ("_caller", "_ctx", "_name", "_received", "_reply")

    def __init__(self, ctx: Context, caller: Socket, name: str, received: frozenset[str]) -> None:
        self._ctx = ctx
        self._caller = caller
        self._name = name
        self._received = received
        self._reply: Message | None = None

    def send(self, socket: Socket, said: Content) -> None:
        """Send to one client.

        The first message to the caller is the reply to its call, unless it has another `msg`. All others are
        events, which all sessions of the user receive.
        """
        _require_socket(socket, "send")
        msg, fields = self._fields(said)
        if socket == self._caller and msg == self._name and self._reply is None:
            self._reply = fields
        else:
            self._ctx.tell(socket._user, msg, **fields)

    def send_to(self, user: str, said: Content) -> None:
        """Send an event to all sessions of a user, by login name."""
        msg, fields = self._fields(said)
        self._ctx.tell(self._ctx.objects.user(user), msg, **fields)

    def broadcast(self, room: str, said: Content) -> None:
        """Send an event `room.message` to all members of a room. If `said` has another `msg`, that becomes
        the field `event`."""
        msg, fields = self._fields(said)
        if msg != self._name:
            fields = {"event": msg, **fields}
        self._ctx.room(room).send(**fields)

    def join(self, socket: Socket, room: str) -> None:
        """Add the socket's user to a room."""
        _require_socket(socket, "join")
        self._ctx.room(room).join(socket._user)

    def leave(self, socket: Socket, room: str) -> None:
        """Remove the socket's user from a room."""
        _require_socket(socket, "leave")
        self._ctx.room(room).leave(socket._user)

    def log(self, text: str) -> None:
        """Write a line to the log; see `cs-cluster logs`."""
        self._ctx.log.info(str(text))

    @property
    def time(self) -> float:
        """The current time in Unix seconds."""
        return self._ctx.now

    def _fields(self, content: Content) -> tuple[str, Message]:
        """(msg, the other fields) of what a module sends."""
        if isinstance(content, str):
            fields = self._decode(content) or {"text": content}
        elif isinstance(content, Mapping):
            fields = dict(content)
        else:
            raise TypeError(f"only a string or a map of fields can be sent, not {type(content).__name__}")
        msg = fields.pop("msg", self._name)
        if not isinstance(msg, str):
            raise TypeError(f"msg must be a string, the name of the message, not {type(msg).__name__}")
        return msg, fields

    def _decode(self, text: str) -> Message | None:
        """Decode a string that is an encoded message; None for any other string.

        A string that came from the client is not decoded; otherwise a client could choose `msg` and all
        fields of what the module sends.
        """
        stripped = text.strip("\0\r\n ")
        encoding = next((encoding for start, encoding in ENCODED.items() if stripped.startswith(start)), None)
        if encoding is None or any(stripped in value for value in self._received):
            return None
        try:
            return decode(encoding, stripped.encode(), LIMITS)
        except ClientError, UnicodeEncodeError:
            return None

    def __getattr__(self, name: str) -> NoReturn:
        known = ", ".join(sorted(name for name in vars(Server) if not name.startswith("_")))
        raise AttributeError(
            f"server has no {name!r}; a classic module can use {known}; see docs/reference/classic.md"
        )


def _require_socket(socket: Any, method: str) -> None:
    if not isinstance(socket, Socket):
        raise TypeError(
            f"server.{method}: the first argument must be the socket that `process` received, not "
            f"{socket!r}; to send to a user by name, use server.send_to"
        )
