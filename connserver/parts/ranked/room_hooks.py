"""Adds a part's bookkeeping to the handlers of a game's room class."""

from collections.abc import Callable
from functools import wraps
from typing import Any

from connserver import Context, Member, RoomObject
from connserver.plugin.room_declarations import FALLBACK, HOOKS, declaration_of, has_hook
from connserver.plugin.rooms import ClassMethodDeclaration


def run_before(cls: type[RoomObject], name: str, before: Callable[..., bool | None]) -> None:
    """Run `before(room, ctx)` or `before(room, ctx, member)` first in the transaction of a hook or method.

    Unlike a call of `super()`, this cannot be forgotten, or come after the game has closed the room. If it
    returns True, the game's handler is skipped. After an event that a failing hook cannot prevent, such as a
    leave, it runs again without that hook, so that a forfeit does not wait for a deployment. It must be
    idempotent, because it runs once more when the hook is retried.
    """
    handler: Any = getattr(cls, name)
    if name in HOOKS and not has_hook(cls, name):
        handler = _ignore if name in ("on_create", "on_start", "on_end") else _ignore_member

    @wraps(handler)
    def combined(room: RoomObject, /, ctx: Context, *arguments: Any, **fields: Any) -> Any:
        skips_handler = before(room, ctx, *arguments[:1])  # the member, if this hook has one
        if skips_handler:
            return None
        return handler(room, ctx, *arguments, **fields)

    def fallback(ctx: Context, room: RoomObject, *member: Member) -> None:
        before(room, ctx, *member)
        if of_other_part := getattr(handler, FALLBACK, None):
            of_other_part(ctx, room, *member)

    if name in ("on_lost", "on_back", "on_leave", "on_end"):
        setattr(combined, FALLBACK, fallback)
    setattr(cls, name, combined)


def client_methods(cls: type[RoomObject]) -> list[str]:
    """Return the attributes that are declared with `@method`, and not disabled."""
    return [
        name
        for name in dir(cls)
        if isinstance(declaration_of(cls, name), ClassMethodDeclaration) and getattr(cls, name)
    ]


def _ignore(self: RoomObject, ctx: Context) -> None: ...


def _ignore_member(self: RoomObject, ctx: Context, member: Member) -> None: ...
