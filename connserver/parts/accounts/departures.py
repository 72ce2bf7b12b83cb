"""Frees the identities of a player whom a device has left for another account.

A game that signs in at every start links the identity to a new guest, before the person can enter their
password. Each later start would then switch back to that guest.

Invariant: an identity leaves a player only after that player's own session has signed in to the other
account. Unless the player has no progress, it also takes a token and `move`.
"""

from __future__ import annotations

from typing import Any

from connserver import Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.accounts.expiry import GuestExpiry
from connserver.parts.accounts.kinds import device_hash, provider_of
from connserver.parts.accounts.progress import may_expire, may_have_progress
from connserver.parts.accounts.records import AccountSignIn, Records, credential_revoked
from connserver.parts.part import Part


class Departures(Part):
    """These handlers run on the player who is left behind."""

    def __init__(self, plugin: Plugin, name: str, records: Records, expiry: GuestExpiry) -> None:
        self._records = records
        self._expiry = expiry
        super().__init__(plugin, name)

    def call_options(self, ctx: Context, me: Object) -> dict[str, Any]:
        """Return the `then`, if one is needed, of a call that signs the device in to another account."""
        record = self._records.find(ctx, me.named)
        if record is None or not record.identities:
            return {}
        if record.name:  # a registered player keeps their identities
            return {}
        return {"then": self._leave}

    @part.internal("left")
    def _leave(self, ctx: Context, me: Object, result: Result) -> Result:
        record = self._records.find(ctx, me.named)
        if not result.ok or record is None or record.name:
            return result
        has_other_devices = record.browsers != [me.named]
        if has_other_devices or ctx.roles_of(me) or may_have_progress(ctx, me, record):
            record.left_for = device_hash(result["user"])  # that account can ask for them with `move`
        else:
            self._records.unlink(ctx, record, keep=())
            self._records.record_access(ctx, record)
            self._records.drop_if_empty(ctx, record)
            self._expiry.restart(ctx, me)
        return result

    @part.internal("admit-unless-left")
    def admit_unless_left(
        self, ctx: Context, me: Object, browser: str, identity: str, caller: str
    ) -> AccountSignIn:
        """Admit a device, unless that would undo its player's sign-in to the account `caller`."""
        record = self._records.find(ctx, me.named)
        if record is not None and record.left_for == device_hash(caller):
            raise Refused(
                "has_progress",  # a client that handles this code already offers to switch back
                f"this {provider_of(identity)} user has another player, who may have progress; ask, then "
                "send `switch: true` to return to that player, or `move: true` to link this one instead",
            )
        return self._records.admit(ctx, me, browser, identity=identity)

    @part.internal("give-up-identity")
    def give_up(self, ctx: Context, me: Object, identity: str, caller: str) -> Reply:
        """Unlink an identity for the account `caller`, and reply once it can be claimed."""
        record = self._records.find(ctx, me.named)
        provider = provider_of(identity)
        if record is None or identity not in record.identities:  # unlinked since the caller looked it up
            raise credential_revoked()
        if record.left_for != device_hash(caller):
            remedy = "unlink it there" if record.name else "sign in to this account from there"
            raise Refused("cannot_move", f"this {provider} user has another player; switch, and {remedy}")
        if not may_expire(ctx, me):
            reason = f"this {provider} user's player is banned or has unfinished business, such as a purchase"
            raise Refused("cannot_move", f"{reason}; try again when that has ended")
        remaining = [other for other in record.identities if other != identity]
        is_last_credential = not remaining and not record.name
        if record.has_paid and is_last_credential:
            raise Refused(
                "last_credential",
                f"{provider} is the only way to sign in to a player with purchases; switch to that player, "
                "and register a password first",
            )
        self._records.unlink(ctx, record, keep=remaining)
        self._records.record_access(ctx, record)
        self._records.drop_if_empty(ctx, record)
        self._expiry.restart(ctx, me)
        # The caller's claim could overtake the release that `unlink` has sent, so await a second one.
        target = self._records.identity(ctx, identity)
        return ctx.call(target, self._records.release, player=me.named, sent_at=ctx.now)
