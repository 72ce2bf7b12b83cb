"""Decides whether a guest has anything to lose, by expiring or by signing in to another account."""

from __future__ import annotations

from connserver import Context, Object, Refused
from connserver.parts.accounts.kinds import AccountRecord


def may_have_progress(ctx: Context, me: Object, record: AccountRecord | None) -> bool:
    """Whether the player may have achieved something, in any object."""
    has_paid = record is not None and record.has_paid
    return has_paid or not ctx._is_newcomer(me) or not may_expire(ctx, me)


def may_lose_progress(ctx: Context, me: Object, record: AccountRecord | None) -> bool:
    """Whether the player may have achieved something, and has no credentials with which to come back."""
    if record is not None:
        is_registered = bool(record.name) and not record.is_claiming_name
        if is_registered or record.identities:
            return False
    return may_have_progress(ctx, me, record)


def progress_refusal() -> Refused:
    """Return the refusal of a sign-in to which the player must agree first."""
    reason = "signing in leaves this guest's progress behind; ask the player, then send `switch: true`"
    return Refused("has_progress", reason)


def may_expire(ctx: Context, me: Object) -> bool:
    """Whether nothing is owed to this guest, and no guard keeps it, as during an unfinished purchase."""
    if ctx._is_owed(me):
        return False
    try:
        ctx.check("expiry", me)
    except Refused:
        return False
    return True
