"""Decides whether a device can leave its guest behind without asking the player."""

from __future__ import annotations

from functools import cached_property
from typing import Final

from connserver import Context, Object, Refused
from connserver.parts.accounts.kinds import AccountRecord
from connserver.util.deadlines import remaining_s

NEW_GUEST_S: Final = 120.0
"""Progress can be in any object, so a guest who has existed for longer is assumed to have some."""


def new_guest_claims(ctx: Context, user: str) -> dict[str, float]:
    """Return the claims that mark the login which creates a user."""
    return {"created_at": ctx.now} if ctx.objects.get(ctx.objects.user(user)) is None else {}


def may_lose_progress(ctx: Context, me: Object, record: AccountRecord) -> bool:
    """Whether the player may have achieved something, and has no credentials with which to come back."""
    is_registered = bool(record.name) and not record.is_claiming_name
    if is_registered or record.identities:
        return False
    return may_have_progress(ctx, me, record)


def may_have_progress(ctx: Context, me: Object, record: AccountRecord) -> bool:
    """Whether the calling player may have achieved something."""
    created_at = ctx.claims.get("created_at")
    if created_at is None:  # an earlier login has created the player
        return True
    is_new = remaining_s(created_at + NEW_GUEST_S, ctx.now, NEW_GUEST_S) > 0
    if not is_new:
        return True
    is_unchanged = all(_has_default(me, field) for field in list(vars(me)))
    if record.has_paid or not is_unchanged:
        return True
    return not may_expire(ctx, me)


def may_expire(ctx: Context, me: Object) -> bool:
    """Whether nothing is owed to this guest, and no guard keeps it, as during an unfinished purchase."""
    if ctx._is_owed(me):
        return False
    try:
        ctx.check("expiry", me)
    except Refused:
        return False
    return True


def _has_default(me: Object, field: str) -> bool:
    declared = getattr(type(me), field, None)
    if isinstance(declared, cached_property):
        return True
    while declared is not None and hasattr(declared, "default"):  # a descriptor, or a marker like `shared(…)`
        declared = declared.default
    return bool(getattr(me, field) == declared)
