"""`Part`, the base class of reusable game features, and the decorators that declare a part's members.

A plugin can have several instances of one part, such as two leaderboards. Each instance therefore registers
its own copy of every kind and handler, under a name that starts with the instance's name.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from types import UnionType
from typing import Any, ClassVar, Final, Literal, TypeVar, get_args

from connserver import Object, Plugin, RoomObject
from connserver.plugin.source_lines import caller
from connserver.protocol.introspection import cache_built_in

F = TypeVar("F", bound=Callable[..., Any])
C = TypeVar("C", bound=type[Object])
R = TypeVar("R", bound=type[RoomObject])

Event = Literal[
    "login", "admit", "profile", "on_join", "on_leave", "on_expire", "on_lost", "on_back", "on_http",
    "on_payment", "on_profile", "on_export", "on_delete", "gate",
]  # fmt: skip
"""The decorators of `Plugin` that take no options."""

_DECLARATION: Final = "_part_declaration"


@dataclass(frozen=True, slots=True)
class _Declaration:
    """What a decorator records. `decorators`: the methods of `Plugin` that will register the member."""

    suffix: str
    decorators: tuple[str, ...]
    options: Mapping[str, Any]


class Part:
    """The base class of a reusable feature, which a plugin can add several times under different names.

    Declare kinds and handlers in the class body, with the decorators of the module `connserver.parts.part`:

    * `@part.kind(suffix)`, `@part.room(suffix)`: the kind `NAME-suffix`, or `NAME` if the suffix is empty.
      Its objects reach the part through their attribute `PART`.
    * `@part.method(suffix)`: the method `NAME.suffix`, which clients call.
    * `@part.internal(suffix)`, `@part.background(suffix)`: `PLUGIN.NAME.suffix`. Timers and pending calls
      store this name.
    * `@part.hook(suffix, *events)`: a handler for decorators of `Plugin` such as `"on_join"` or `"admit"`.
    * `@part.guard(suffix, topic)`: a guard.

    They take the options of the `Plugin` decorators with the same names. An option that depends on the
    instance can be a function of it, as in `roles=lambda self: [self.role]`; set such attributes before you
    call `super().__init__`.

    Example:

        from connserver.parts import Part, part

        class Counter(Part):
            @part.kind("total")
            class Total(Object):
                count: int = 0

            @part.method("add")
            def add(self, ctx: Context, me: Object) -> Reply:
                return ctx.call(ctx.objects.named(self.Total, self.name), self.increment)

            @part.internal("increment", create=True)
            def increment(self, ctx: Context, me: Total) -> int:
                me.count += 1
                return me.count

        Counter(plugin, "visits")  # clients call `visits.add`; the stored kind is `visits-total`

    A subclass that overrides a handler inherits its declaration. The guide has
    [further rules](../parts.md#rules).
    """

    type_name: ClassVar[str] = ""  # what error messages call the part, if not the name of its class

    def __init__(self, plugin: Plugin, name: str) -> None:
        self.plugin = plugin
        self.name = name
        self.__kinds: dict[type[Object], type[Object]] = {}
        members = list(_declared_members(type(self)))
        # Kinds come first, because the annotations of handlers must name this instance's copies of them.
        for attribute, member, declaration in members:
            if isinstance(member, type):
                setattr(self, attribute, self.__register_kind(member, declaration))
        for attribute, member, declaration in members:
            if not isinstance(member, type):
                setattr(self, attribute, self.__register_handler(member, declaration))

    def __options(self, declaration: _Declaration) -> dict[str, Any]:
        return {
            name: value(self) if callable(value) else value for name, value in declaration.options.items()
        }

    def __register_kind(self, base: type[Object], declaration: _Declaration) -> type[Object]:
        name = f"{self.name}-{declaration.suffix}" if declaration.suffix else self.name
        cls = type(base.__name__, (base,), {"__module__": base.__module__, "PART": self})
        getattr(self.plugin, declaration.decorators[0])(name, **self.__options(declaration))(cls)
        self.__kinds[base] = cls
        return cls

    def __register_handler(
        self, function: Callable[..., Any], declaration: _Declaration
    ) -> Callable[..., Any]:
        name = f"{self.name}.{declaration.suffix}"
        handler, options = self.__bind(function, name), self.__options(declaration)
        for decorator in declaration.decorators:
            declare = getattr(self.plugin, decorator)
            if decorator == "method":
                declare = declare(name, **options)
            elif options:
                declare = declare(**options)
            declare(handler)
        return handler

    def __with_own_kinds(self, hint: Any) -> Any:
        """Return an annotation in which this instance's kinds replace those of the class."""
        origin: Any = typing.get_origin(hint)
        if origin not in (list, typing.Annotated, typing.Union, UnionType):
            return self.__kinds.get(hint, hint) if isinstance(hint, type) else hint
        arguments = tuple(map(self.__with_own_kinds, get_args(hint)))
        generic: Any = typing.Union if origin is UnionType else origin
        return hint if arguments == get_args(hint) else generic[arguments]

    def __bind(self, function: Callable[..., Any], name: str) -> Callable[..., Any]:
        """Return a plain function with this name that calls the method on this instance."""

        def handler(*arguments: Any, **keywords: Any) -> Any:
            return function(self, *arguments, **keywords)

        hints, signature = _inspect_handler(type(self), function)
        handler.__name__ = name
        handler.__doc__ = function.__doc__
        handler.__annotations__ = {
            parameter: self.__with_own_kinds(hint) for parameter, hint in hints.items()
        }
        vars(handler).update(__wrapped__=function, __signature__=signature, _part=self)
        return handler


@cache_built_in
def _inspect_handler(
    cls: type[Part], function: Callable[..., Any]
) -> tuple[dict[str, Any], inspect.Signature]:
    """Return a method's annotations, which may name the part's classes, and its signature without `self`."""
    classes = inspect.getmembers(cls, inspect.isclass)
    hints = typing.get_type_hints(function, localns=dict(classes), include_extras=True)
    return hints, inspect.signature(function.__get__(cls))


def _declared_members(cls: type[Part]) -> Iterator[tuple[str, Any, _Declaration]]:
    """Yield each declared attribute with its current value, those of base classes first."""
    declarations = {
        attribute: vars(member)[_DECLARATION]
        for base in reversed(cls.__mro__)
        for attribute, member in vars(base).items()
        if (inspect.isfunction(member) or inspect.isclass(member)) and _DECLARATION in vars(member)
    }
    for attribute, declaration in declarations.items():
        yield attribute, getattr(cls, attribute), declaration


def _declare(
    decorator: str, suffix: str, options: Mapping[str, Any], events: tuple[Event, ...] = ()
) -> Callable[[Any], Any]:
    """Return a decorator that records a declaration. Mistakes raise `PluginLoadError` at the class body."""
    if not isinstance(suffix, str):
        caller().refuse(f'@part.{decorator} needs a name: write @part.{decorator}("name")')
    label = f'@part.{decorator}("{suffix}")'
    if decorator == "hook":
        if not events or not set(events) <= set(get_args(Event)):
            caller().refuse(f"{label}: after the name, list one or more of {', '.join(get_args(Event))}")
    elif unknown := options.keys() - inspect.signature(getattr(Plugin, decorator)).parameters.keys():
        caller().refuse(f"{label}: unknown option `{min(unknown)}`; use those of @plugin.{decorator}")

    def record(member: Any) -> Any:
        if _DECLARATION in vars(member):
            caller().refuse(
                f"{label}: {member.__name__} is already declared; write a method for each decorator"
            )
        setattr(member, _DECLARATION, _Declaration(suffix, events or (decorator,), options))
        return member

    return record


def kind(suffix: str, **options: Any) -> Callable[[C], C]:
    """Declare the kind `NAME-suffix`. Its objects reach the part through the class attribute `PART`."""
    return _declare("kind", suffix, options)


def room(suffix: str, **options: Any) -> Callable[[R], R]:
    """Declare the room kind `NAME-suffix`, or `NAME` if `suffix` is empty."""
    return _declare("room", suffix, options)


def method(suffix: str, **options: Any) -> Callable[[F], F]:
    """Declare the method `NAME.suffix`, which clients can call."""
    return _declare("method", suffix, options)


def internal(suffix: str, **options: Any) -> Callable[[F], F]:
    """Declare the internal method `PLUGIN.NAME.suffix`.

    Timers and pending calls store this name, so keep it when you rename the Python method.
    """
    return _declare("internal", suffix, options)


def background(suffix: str, **options: Any) -> Callable[[F], F]:
    """Declare the background function `PLUGIN.NAME.suffix`."""
    return _declare("background", suffix, options)


def guard(suffix: str, topic: str) -> Callable[[F], F]:
    """Declare a guard for `topic`; see `Plugin.guard`."""
    return _declare("guard", suffix, {"topic": topic})


def hook(suffix: str, *events: Event) -> Callable[[F], F]:
    """Declare a handler for one or more events, named as on `Plugin`: `@part.hook("away", "on_lost")`."""
    return _declare("hook", suffix, {}, events)
