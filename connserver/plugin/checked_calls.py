"""Lets type checkers compare the arguments of a call with the parameters of the called method.

A `ParamSpec` checks names and values together, against a single function. Calls that it would
reject although they are correct therefore match an overload that checks nothing: those with a `then`, which
takes arguments too, and those to a method with a reference parameter, which accepts an object, a `Ref` or an
ID. Such a parameter can only be detected by its position, and mypy needs one overload for each.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload

from connserver.plugin.rooms import RoomObject
from connserver.protocol.objects import Object
from connserver.protocol.references import Ref

if TYPE_CHECKING:
    from connserver.plugin.context import Callback, Context

P = ParamSpec("P")
T = TypeVar("T", contravariant=True)
R = TypeVar("R", covariant=True)

_Refs = Ref[Any] | Sequence[Object | Ref[Any]] | Mapping[Any, Ref[Any]] | Mapping[Ref[Any], Any] | None
X = TypeVar("X", bound=Object | _Refs)
"""Matches a reference parameter."""

WrongArgumentsForMethod = TypeVar("WrongArgumentsForMethod", bound=_Refs)
"""Named for mypy's message, which quotes the first type variable that fails if no overload matches."""


class _Entity(Protocol):
    entity_id: Ref[Object]


class CheckedCall(Protocol[T, R]):
    """A method that takes a target of type `T`, a callback and the callback's arguments, and returns `R`."""

    @overload
    def __call__(self, to: T, f: str, /, **kw: Any) -> R: ...

    # A function `(ctx, me, …)` or an unbound method `(self, ctx, …)`; then a bound method.
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Any, Any, P], Any], /, *_: P.args, **kw: P.kwargs
    ) -> R: ...
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Context, P], Any], /, *_: P.args, **kw: P.kwargs
    ) -> R: ...

    @overload
    def __call__(self, to: T, f: Callback, /, *, then: Callback | None, **kw: Any) -> R: ...

    @overload
    def __call__(self, to: T, f: Callback, /, *, missing_ok: bool, **kw: Any) -> R: ...

    @overload
    def __call__(self, to: T, f: Callback, /, *, refusal_ok: bool, **kw: Any) -> R: ...

    # An object after `ctx` is usually `me`, except in the bound methods of rooms and entities.
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Context, WrongArgumentsForMethod, ...], Any], /, **kw: Any
    ) -> R: ...
    @overload
    def __call__(
        self, to: RoomObject | _Entity, f: Callable[Concatenate[Context, X, ...], Any], /, **kw: Any
    ) -> R: ...

    @overload
    def __call__(self, to: T, f: Callable[Concatenate[Any, Any, X, ...], Any], /, **kw: Any) -> R: ...
    @overload
    def __call__(self, to: T, f: Callable[Concatenate[Any, Any, Any, X, ...], Any], /, **kw: Any) -> R: ...
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Any, Any, Any, Any, X, ...], Any], /, **kw: Any
    ) -> R: ...
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Any, Any, Any, Any, Any, X, ...], Any], /, **kw: Any
    ) -> R: ...

    # Too many parameters to examine.
    @overload
    def __call__(
        self, to: T, f: Callable[Concatenate[Any, Any, Any, Any, Any, Any, Any, ...], Any], /, **kw: Any
    ) -> R: ...


def checked_call[T, R](method: Callable[Concatenate[Any, T, ...], R]) -> CheckedCall[T, R]:
    """Give a method the overloads of `CheckedCall`. It has no effect at run time."""
    return cast("CheckedCall[T, R]", method)


class CheckedTimer(Protocol):
    """`Timer.set`, with overloads like those of `CheckedCall`."""

    @overload
    def __call__(self, f: str, /, **kw: Any) -> None: ...
    @overload
    def __call__(self, f: Callback, /, *, refusal_ok: bool, **kw: Any) -> None: ...
    @overload
    def __call__(
        self,
        f: Callable[Concatenate[Any, Any, P], Any],
        /,
        after_s: float | timedelta | None = None,
        at: float | datetime | None = None,
        every_s: float | timedelta | None = None,
        *_: P.args,
        **kw: P.kwargs,
    ) -> None: ...
    @overload
    def __call__(
        self,
        f: Callable[Concatenate[Context, P], Any],
        /,
        after_s: float | timedelta | None = None,
        at: float | datetime | None = None,
        every_s: float | timedelta | None = None,
        *_: P.args,
        **kw: P.kwargs,
    ) -> None: ...
    @overload
    def __call__(
        self, f: Callable[Concatenate[Context, WrongArgumentsForMethod, ...], Any], /, **kw: Any
    ) -> None: ...
    @overload
    def __call__(self, f: Callable[Concatenate[Any, Any, X, ...], Any], /, **kw: Any) -> None: ...
    @overload
    def __call__(self, f: Callable[Concatenate[Any, Any, Any, X, ...], Any], /, **kw: Any) -> None: ...
    @overload
    def __call__(self, f: Callable[Concatenate[Any, Any, Any, Any, Any, ...], Any], /, **kw: Any) -> None: ...


def checked_timer(method: Callable[..., None]) -> CheckedTimer:
    """Give a method the overloads of `CheckedTimer`. It has no effect at run time."""
    return method
