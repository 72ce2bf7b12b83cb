"""Helps parts with calls that run out of order.

The calls of one object to another keep their order, but a part's parked call leaves its queue, so that a
shard does not hold up all its players. That is enough where a late call does no lasting harm.
Stamps are for the rest:

* Changes with several senders, or in a `then`: scores, removals, penalties, mentions, and claims to names.
* Changes that a parked call must not undo: a player's new name on a board, the blocks in a ticket, the
  hiding of a room, the owner of an identity or an email address, and the ban of a deleted player.

A call that must not undo a later one carries `sent_at`, its sender's `ctx.now`. That is 0 in the calls of
earlier releases, which always apply. Calls of the same instant apply in the order in which they run.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Final
from zlib import crc32

from connserver import Context, Object
from connserver.parts import part
from connserver.parts.schedules import DAY_S

MAX_STAMPS: Final = 500
RETENTION_S: Final = 7 * DAY_S
RESEND_DELAY_S: Final = 10.0
LATE_S: Final = 1.0


def is_overtaken(ctx: Context, sent_at: float, latest: float) -> bool:
    """Whether a call is older than the change at `latest`. A future one means a clock was set back."""
    return 0 < sent_at < latest <= ctx.now


def is_late(ctx: Context, sent_at: float) -> bool:
    """Whether a call has taken so long that it may have been parked."""
    return 0 < sent_at < ctx.now - LATE_S


class Retained(Object):
    """The base class of kinds that are deleted when they are found empty, but not before `kept_until`."""

    kept_until: float = 0.0


def retain(ctx: Context, emptied: Retained) -> None:
    """Keep an empty object for a week, because deleting it would discard the calls that are parked on it."""
    emptied.kept_until = ctx.now + RETENTION_S


def resend_later(ctx: Context, handler: Callable[..., None], **arguments: Any) -> None:
    """Run a handler on `me` soon, to repeat a call that is not parked because its `then` got the failure."""
    key = blake2b(f"{handler.__name__} {arguments}".encode(), digest_size=8).hexdigest()
    ctx.timer(f"resend-{key}").set(handler, after_s=RESEND_DELAY_S, **arguments)


class Stamps(part.Part):
    """Remembers when subjects last changed, for objects that are deleted or have no space for that.

    Each partition keeps its `MAX_STAMPS` latest subjects, as checksums, until a week after the last change.
    """

    @part.kind("stamp", undo="skip")
    class _Table(Object):
        times: dict[str, float] = {}  # copied for each object

    def is_overtaken(self, ctx: Context, sent_at: float, *subjects: str) -> bool:
        """Whether a call that was sent later has changed any of these subjects in this partition."""
        return any(
            is_overtaken(ctx, sent_at, table.times.get(_checksum(subject), 0.0))
            for table in ctx.objects.where(self._Table)
            for subject in subjects
        )

    def accept(self, ctx: Context, sent_at: float, subject: str) -> bool:
        """Record a change of the subject, or return False if it is overtaken."""
        if self.is_overtaken(ctx, sent_at, subject):
            return False
        if sent_at:
            table = next(iter(ctx.objects.where(self._Table)), None)
            if table is None:
                table = ctx.objects.create(self._Table)
            table.times[_checksum(subject)] = sent_at
            if len(table.times) > MAX_STAMPS:
                oldest = min(table.times, key=table.times.__getitem__)
                del table.times[oldest]
            ctx.timer("expiry", on=table).set(self._delete, after_s=RETENTION_S)
        return True

    def refresh_profile(self, ctx: Context, sent_at: float, player: str) -> None:
        """Have a player's profile sent again if it has overtaken a score, which carries the former one."""
        if self.is_overtaken(ctx, sent_at, profile_of(player)):
            ctx.update_profile(ctx.objects.user(player))

    def admits_score(self, ctx: Context, sent_at: float, player: str, season: float = 0.0) -> bool:
        """Refresh a score's profile, and return whether no removal has overtaken the score."""
        self.refresh_profile(ctx, sent_at, player)
        return not self.is_overtaken(
            ctx, sent_at, removal_of(player), removal_of(player, season), removal_of(None)
        )

    @part.internal("delete-stamps")
    def _delete(self, ctx: Context, me: _Table) -> None:
        ctx.objects.delete(me)


def profile_of(player: str) -> str:
    """Return the subject for a player's profile on a board."""
    return f"profile {player}"


def removal_of(player: str | None, season: float = 0.0) -> str:
    """Return the subject for the removal of a player, or of all players, from a board or a past season."""
    return f"removal{int(season) or ''} {player or ''}"


def _checksum(subject: str) -> str:
    return f"{crc32(subject.encode()):x}"
