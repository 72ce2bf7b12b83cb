"""The functions that the kernel runs, and the table in which it finds them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Literal

from msgspec import Struct, field

from connserver.plugin.declarations import JobPolicy
from connserver.plugin.source_lines import SourceLine
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from partition.kernel.handlers.arguments import Signature, background_arguments, describe_arguments
from partition.kernel.handlers.interceptor import Interceptor
from partition.objects.schema.kinds import Kind, Kinds


class Method(Struct, frozen=True, kw_only=True, eq=False):
    """A callback with its inspected signature.

    * `source`: where it was declared.
    * `roles`: a client needs one of them, unless there are none.
    * `rate_hz`: the rate limit in calls per second and user; 0 means unlimited.
    * `create`: whether a missing named target object is created.
    * `room`: the kind of room whose members call it, or "" for other methods.
    * `fast`: whether the reply is sent without waiting for the call.
    * `guard`: the topic whose guards run first.
    * `payment`: whether it starts a payment; see `partition.kernel.handlers.causes`.
    * `step_hz`: see `connserver.method`.
    """

    name: str
    plugin: str
    version: str
    function: Callable[..., Any]
    source: SourceLine
    signature: Signature
    roles: frozenset[str] = frozenset()
    rate_hz: float = 0.0
    create: bool = False
    room: str = ""
    fast: bool = False
    guard: str = ""
    gated: bool = True
    payment: bool | Literal["refund"] = False
    step_hz: float = 0.0
    after_commit: bool = False
    unbound: Callable[..., Any] | None = None
    """For a method of a class: the class's own function, which takes `self` before `ctx`."""
    attribute: str = ""
    """Except in rooms: the name of the method that `function` calls."""
    yields_name: bool = False
    """Whether another method with the same stored name or function takes precedence."""
    callee: Method | None = None
    """For a forwarder: the method that it calls; see `partition.loading.object_methods`."""

    @property
    def is_gated(self) -> bool:
        """Whether gates can refuse it. They cannot refuse what a player has already paid for."""
        return self.gated and not self.payment

    @property
    def is_built_in(self) -> bool:
        """Whether its code comes with the server, as that of the built-in parts does."""
        return is_server_code(self.function)

    @property
    def comes_with_server(self) -> bool:
        """Whether it `is_built_in`, or is a method that a game's class inherits from a built-in one."""
        return is_server_code(self.unbound or self.function)

    def describe(self) -> Message:
        """Name, plugin, arguments and rate, for the built-in `methods`."""
        described: Message = {
            "name": self.name,
            "plugin": self.plugin,
            "version": self.version,
            **describe_arguments(self.signature.parameters, self.signature.rest),
        }
        if self.rate_hz:
            described["rate_hz"] = self.rate_hz
        if self.room:
            described["room"] = self.room
        return described


def is_server_code(function: Callable[..., Any]) -> bool:
    """Whether a handler belongs to a built-in part or base class, which is always this release's code."""
    return str(getattr(inspect.unwrap(function), "__module__", "")).startswith("connserver.")


def is_client_call(name: str) -> bool:
    """Whether a stored call with this name runs a client's method; see `MethodTable.call_name`."""
    return name.startswith("client/")


class BackgroundFunction(Struct, frozen=True):
    """A `@plugin.background` function and its plugin.

    If it has a `process_timeout_s`, it runs in a process that imports the plugin from `folder`.
    """

    name: str
    plugin: str
    version: str
    function: Callable[..., Any]
    queue: str = ""
    threads: int = 1
    process_timeout_s: float = 0.0
    folder: str = ""
    signature: Signature = Signature("", None, (), True, False, frozenset())

    def call(self, arguments: Message) -> Any:
        """Call the function with plain arguments."""
        return self.function(**background_arguments(self.signature, arguments))


class DurableFunction(BackgroundFunction, frozen=True, kw_only=True):
    """A `@plugin.background(durable=True)` function."""

    policy: JobPolicy

    def call(self, arguments: Message) -> Any:
        """Call the function with those of the arguments that it declares."""
        positional, keywords = self.signature.decoded(*self.signature.bind_internal(arguments, None))
        return self.function(*positional, **keywords)


class MethodTable(Struct, kw_only=True, eq=False):
    """What the kernel knows of the plugins. `PluginTable` adds rooms, worlds and the other features."""

    kinds: Kinds = field(default_factory=Kinds)
    internals: dict[str, Method] = field(default_factory=dict)
    interceptor: Interceptor[Any] | None = None
    _call_names: dict[Method, str] = field(default_factory=dict)
    _called: dict[str, Method] = field(default_factory=dict)

    def call_name(self, method: Method) -> str:
        """Return a method's name in stored calls. Plugins can call only the internal ones."""
        return self._call_names.get(method, method.name)

    def called(self, name: str) -> Method | None:
        """Return the method with this `call_name`."""
        return self.internals.get(name) or self._called.get(name)

    def all_called(self) -> dict[str, Method]:
        """Return all that `called` finds."""
        return self._called | self.internals

    def kind_of_named(self, cls: type[Object], name: str, oid: int) -> Kind:
        """Return the kind in which to create a missing named object. Raises ClientError for a wrong ID."""
        raise NotImplementedError
