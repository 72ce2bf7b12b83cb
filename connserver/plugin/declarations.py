"""The records that the decorators of `Plugin` create, and the checks that all decorators share.

`partition/loading/` builds a worker's dispatch tables from these records. Those of rooms are in
`room_declarations`, and those of HTTP endpoints in `http`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from connserver.limits import JOB_BACKOFF_S, JOB_WAIT_S
from connserver.plugin.source_lines import SourceLine, caller, source_of
from connserver.plugin.unfinished import ASYNC_REMEDY
from connserver.protocol.objects import Object

Presence = Literal["on_join", "on_leave", "on_expire", "on_lost", "on_back", "on_http", "on_payment"]
"""The events that run a handler on a user object."""
UndoPolicy = Literal["reverse", "skip", "protect"]


@dataclass(frozen=True, slots=True, kw_only=True)
class KindDeclaration:
    """A kind of object: `@plugin.kind`."""

    name: str
    cls: type[Object]
    schema: int
    index: tuple[str, ...]
    unique: tuple[str, ...]
    source: SourceLine
    undo: UndoPolicy = "reverse"
    is_user: bool = False
    reuse_names: bool | None = None
    fixed: Mapping[str, Any] = field(default_factory=dict)
    search: tuple[tuple[str, ...], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOptions:
    """The options of every method that clients can call; see `Plugin.method`."""

    name: str
    roles: frozenset[str]
    rate_hz: float
    guard: str = ""
    gated: bool = True
    payment: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodDeclaration(ClientOptions):
    """A function that clients can call: `@plugin.method`."""

    function: Callable[..., Any]
    source: SourceLine


@dataclass(frozen=True, slots=True, kw_only=True)
class InternalDeclaration:
    """A method that only plugins can call: `@plugin.internal`."""

    name: str
    function: Callable[..., Any]
    create: bool
    source: SourceLine
    after_commit: bool = False
    payment: bool | Literal["refund"] = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodicDeclaration:
    """A tick handler: `@plugin.every`."""

    name: str
    function: Callable[..., Any]
    period_s: float
    kind: type[Object] | None
    where: Mapping[str, Any]
    source: SourceLine


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationDeclaration:
    """A migration from schema `to - 1`, or with `down` from `to + 1`: `@plugin.migrate`."""

    kind: type[Object] | str
    to: int
    down: bool
    function: Callable[[dict[str, Any]], dict[str, Any]]
    source: SourceLine


@dataclass(frozen=True, slots=True, kw_only=True)
class HookDeclaration:
    """A handler without options, such as `@plugin.login`, `admit`, `profile` or `on_delete`."""

    name: str
    function: Callable[..., Any]
    source: SourceLine


@dataclass(frozen=True, slots=True, kw_only=True)
class PresenceDeclaration(HookDeclaration):
    """A handler for an event of a user, such as `@plugin.on_join`, `on_leave` or `on_lost`."""

    hook: Presence


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardDeclaration(HookDeclaration):
    """A handler that can veto what a user does: `@plugin.guard`."""

    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JobPolicy:
    """The options of a durable background function; see `Plugin.background`."""

    timeout_s: float = 30.0
    retries: int = 0
    backoff_s: float = 1.0
    park: bool = False

    def check(self) -> None:
        """Raise `PluginLoadError` if an option is out of range."""
        for name, longest in (("timeout_s", JOB_WAIT_S), ("backoff_s", JOB_BACKOFF_S)):
            value = getattr(self, name)
            if type(value) not in (int, float) or not 0 < value <= longest:
                caller().refuse(f"background: `{name}` must be above 0 and at most {longest}, not {value!r}")
        if type(self.retries) is not int or self.retries < 0:
            caller().refuse(f"background: `retries` must be an integer of at least 0, not {self.retries!r}")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackgroundDeclaration:
    """A function that runs in another thread or process and can block: `@plugin.background`."""

    name: str
    function: Callable[..., Any]
    source: SourceLine
    queue: str = ""
    threads: int = 1
    durable: JobPolicy | None = None
    process_timeout_s: float = 0.0


def checked_callback[F: Callable[..., Any]](function: F, name: str) -> F:
    """Return the function unchanged. Raises `PluginLoadError` unless it is a plain, synchronous function."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        source_of(function).refuse(f"{name} is `async def`, but a callback cannot wait; {ASYNC_REMEDY}")
    if inspect.isgeneratorfunction(function):
        source_of(function).refuse(f"{name} contains `yield`; a callback must use `return`")
    if not inspect.isfunction(function):
        caller().refuse(f"{name}: a callback must be a function, not a {type(function).__name__}")
    return function


def as_names(names: Iterable[str]) -> tuple[str, ...]:
    """Return the names as a tuple. A single string counts as one name, not as a sequence of characters."""
    return (names,) if isinstance(names, str) else tuple(names)
