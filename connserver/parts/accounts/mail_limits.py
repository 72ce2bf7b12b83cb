"""Limits for mails. Those for confirmations, which can go to strangers, outlast an account's erasure."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, NamedTuple

from connserver import Context, Object, Plugin, Reply
from connserver.parts import part
from connserver.parts.accounts.throttle import device_tag
from connserver.parts.part import Part
from connserver.util.deadlines import remaining_s

HOUR_S: Final = 3600.0


class Rate(NamedTuple):
    """A token bucket whose whole state is `full_at`, the time at which it will have refilled."""

    burst: int
    interval_s: float

    def wait_s(self, full_at: float, now: float) -> float:
        """Return how long it takes until the bucket has a token."""
        return max(0.0, self._refill_s(full_at, now) - (self.burst - 1) * self.interval_s)

    def take(self, full_at: float, now: float) -> float:
        """Return the state after taking a token."""
        return now + self._refill_s(full_at, now) + self.interval_s

    def _refill_s(self, full_at: float, now: float) -> float:
        return remaining_s(full_at, now, self.burst * self.interval_s)


RESETS: Final = Rate(3, 4 * HOUR_S)
CODE_LIFETIME_S: Final = HOUR_S


def sender_buckets(player: str, network: str) -> list[str]:
    """Return the buckets that do not depend on the recipient, so that a player may learn their state."""
    return [f"account-{device_tag(player)}", f"network-{network}", "game"]


def recipient_buckets(email: str, network: str) -> list[str]:
    """Return the buckets that all spellings of a mailbox share. Their 24 bits do not identify an address."""
    local, _, domain = email.lower().replace("@googlemail.com", "@gmail.com").partition("@")
    mailbox = f"{local.partition('+')[0].replace('.', '')}@{domain}"
    tag = blake2b(mailbox.encode(), digest_size=3).hexdigest()
    return [f"pair-{tag}-{network}", f"mailbox-{tag}"]


class MailLimits(Part):
    """Keeps an object for each bucket that is not full."""

    @part.kind("mail-limit", undo="skip")
    class Bucket(Object):
        """A bucket, whose name begins with that of its rate."""

        IS_BOOKKEEPING = True

        full_at: float = 0.0

    def __init__(self, plugin: Plugin, name: str, per_hour: int) -> None:
        if per_hour < 1:
            raise ValueError(f"accounts {name}: `confirmations_per_hour` must be at least 1, not {per_hour}")
        self._rates = {
            "account": Rate(5, HOUR_S),
            "network": Rate(20, HOUR_S / 2),
            "game": Rate(per_hour, HOUR_S / per_hour),
            "pair": Rate(3, 12 * HOUR_S),  # one network cannot use up what the mailbox's owner needs
            "mailbox": Rate(7, 4 * HOUR_S),
        }
        super().__init__(plugin, name)

    def take(self, ctx: Context, buckets: list[str], **arguments: Any) -> Reply:
        """Take a token from each bucket in turn. The result is the wait for the first empty one, or 0."""
        first = ctx.objects.named(self.Bucket, buckets[0])
        return ctx.call(first, self._take, remaining=buckets[1:], **arguments)

    @part.internal("take-mail-token", create=True)
    def _take(
        self, ctx: Context, me: Bucket, remaining: list[str], taken: list[str] | None = None
    ) -> Reply | float:
        rate = self._rate_of(me)
        taken = taken or []
        if wait_s := rate.wait_s(me.full_at, ctx.now):
            self.refund(ctx, taken)
            return wait_s
        me.full_at = rate.take(me.full_at, ctx.now)
        ctx.timer("forget").set(self._forget, at=me.full_at)
        if not remaining:
            return 0.0
        return self.take(ctx, remaining, taken=[*taken, me.named])

    def refund(self, ctx: Context, buckets: list[str]) -> None:
        """Return the tokens of a mail that was not sent."""
        for bucket in buckets:
            ctx.call(ctx.objects.named(self.Bucket, bucket), self._refund, missing_ok=True)

    @part.internal("refund-mail-token")
    def _refund(self, ctx: Context, me: Bucket) -> None:
        me.full_at -= self._rate_of(me).interval_s

    def _rate_of(self, bucket: Bucket) -> Rate:
        return self._rates[bucket.named.partition("-")[0]]

    @part.internal("forget-mail-limit")
    def _forget(self, ctx: Context, me: Bucket) -> None:
        ctx.objects.delete(me)
