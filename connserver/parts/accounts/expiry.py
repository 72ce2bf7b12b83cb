"""Deletes guests who have not come back, unless something about them must be kept."""

from __future__ import annotations

from math import inf
from typing import Final

from connserver import Context, Object, Plugin
from connserver.parts import part
from connserver.parts.accounts.progress import may_expire, may_have_progress
from connserver.parts.accounts.records import Records
from connserver.parts.accounts.throttle import DAY_S
from connserver.parts.part import Part
from connserver.plugin.retention import Retention

EMPTY_GUEST_DAYS: Final = 60.0
"""Without `guest_days`, how long a guest without progress is kept."""
HTTP_RECORDING_FRACTION: Final = 0.01
"""HTTP activity is recorded once per this fraction of `guest_days`, to save writes."""


class GuestExpiry(Part):
    """Keeps a timer for each offline guest, and checks the exemptions and stops only when it fires.

    A guest who is kept for their progress keeps a timer too, so that a later `guest_days` reaches them.
    """

    def __init__(self, plugin: Plugin, name: str, records: Records, guest_days: float | None) -> None:
        self._records = records
        self._guest_days = guest_days or EMPTY_GUEST_DAYS
        self._keeps_progress = guest_days is None
        super().__init__(plugin, name)
        effect = "deletes {} with all their data, if they stay away that long after their next visit"
        kept_days = guest_days or inf  # so that adding the option needs consent, whatever its value
        plugin.retentions.append(
            Retention(f"guest_days of {name}", kept_days, "timers", f"{name}.unused", "offline guest", effect)
        )

    def _is_permanent(self, ctx: Context, me: Object) -> bool:
        record = self._records.find(ctx, me.named)
        if record is None:
            return False
        return bool(record.name or record.identities or record.has_paid)

    def _schedule_expiry(self, ctx: Context, active_at: float) -> None:
        ctx.timer(f"{self.name}.unused").set(
            self._expire, at=active_at + self._guest_days * DAY_S, active_at=active_at
        )

    @part.hook("gone", "on_lost", "on_leave", "on_expire")
    def _start_expiry(self, ctx: Context, me: Object) -> None:
        if not self._is_permanent(ctx, me):
            self._schedule_expiry(ctx, ctx.now)

    @part.hook("here", "on_join", "on_back")
    def restart(self, ctx: Context, me: Object) -> None:
        """Cancel the timer of a player who is online, or set that of an offline guest."""
        if ctx.online(me):
            ctx.timer(f"{self.name}.unused").cancel()
        else:  # the hook is late, or the player has become a guest again
            self._start_expiry(ctx, me)

    @part.hook("http", "on_http")
    def _postpone_expiry(self, ctx: Context, me: Object) -> None:
        if self._is_permanent(ctx, me):
            return
        record = self._records.ensure(ctx, me)
        if ctx.now >= record.http_active_until:
            record.http_active_until = ctx.now + HTTP_RECORDING_FRACTION * self._guest_days * DAY_S
            self._schedule_expiry(ctx, record.http_active_until)

    @part.hook("paid", "on_payment")
    def _keep_payer(self, ctx: Context, me: Object) -> None:
        self._records.ensure(ctx, me).has_paid = True

    @part.internal("unused")
    def _expire(self, ctx: Context, me: Object, active_at: float = 0.0, is_final: bool = False) -> None:
        """Delete a guest who has been away since `active_at`, or set the timer for another check."""
        if is_final:
            # An earlier release has stored this call, and the guest may have visited since. That release has
            # also set the timer, which decides instead.
            return
        timer = ctx.timer(f"{self.name}.unused")
        kept_s = self._guest_days * DAY_S
        timer.cancel()  # it may repeat
        if ctx.online(me) or self._is_permanent(ctx, me):
            return
        active_at = active_at or ctx.now - kept_s  # a stored call can lack it
        record = self._records.find(ctx, me.named)
        if record is not None:
            active_at = max(active_at, record.http_active_until)
        due = active_at + kept_s + ctx._stopped_s(active_at)
        if due > ctx.now:  # after a stop, or `guest_days` was raised
            # The stop may be a clock that is years ahead. Only a repeating timer returns when it is set back.
            every_s = max(due - ctx.now, DAY_S)
            timer.set(self._expire, at=due, every_s=every_s, active_at=active_at)
        elif self._keeps_progress and may_have_progress(ctx, me, record):
            self._schedule_expiry(ctx, ctx.now)
        elif not ctx.roles_of(me) and may_expire(ctx, me):
            ctx.objects.delete(me)
        else:
            self._schedule_expiry(ctx, ctx.now)
