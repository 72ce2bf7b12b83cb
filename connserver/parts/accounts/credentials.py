"""The handlers that run on an account name: they store and compare password hashes, and count failures."""

from __future__ import annotations

import secrets
from hashlib import blake2b
from hmac import compare_digest
from typing import Any, Final

from connserver import Context, Object, Plugin, Ref, Refused, Result
from connserver.parts import part
from connserver.parts.accounts import throttle
from connserver.parts.accounts.kinds import AccountName, Decoy, with_device
from connserver.parts.accounts.records import Records
from connserver.parts.part import Part
from connserver.parts.passwords import derived_scheme, hash_password, new_scheme
from connserver.protocol.names import RESET_PASSWORD, TAKE_ACCOUNT_NAME

RESET_LIFETIME_S: Final = 7 * throttle.DAY_S
SIGN_OUT_RETRY_S: Final = 10.0
IMPORTED: Final = "imported "
"""Begins a scheme whose rest is the whole hash from a former server."""


class Credentials(Part):
    """Keeps account names and their password hashes. `device` and `network` are tags from `throttle`."""

    _Name = AccountName
    _Decoy = Decoy

    def __init__(self, plugin: Plugin, name: str, records: Records) -> None:
        self._records = records
        super().__init__(plugin, name)

    def account(self, ctx: Context, name: str) -> Ref[AccountName]:
        """Return a reference to an account name, which need not be registered."""
        return ctx.objects.named(self._Name, name)

    def decoy(self, ctx: Context, name: str) -> Ref[Decoy]:
        """Return a reference to the decoy that stands in for an unregistered name."""
        # Names share 65,536 decoys, which bounds the memory that guessers can occupy.
        return ctx.objects.named(self._Decoy, blake2b(name.encode(), digest_size=2).hexdigest())

    def hash(self, name: str, password: str, scheme: str) -> bytes:
        """Hash an account's password. This is slow by design, so call it in the background."""
        if scheme.startswith(IMPORTED):
            raise RuntimeError(f"accounts {self.name}: an imported account still needs `verify_imported`")
        return hash_password(password, scheme or derived_scheme(f"{self.plugin.name} {name}"))

    @part.internal(TAKE_ACCOUNT_NAME, create=True)
    def take_name(
        self, ctx: Context, me: AccountName, player: str, proof: bytes, scheme: str = "", device: str = ""
    ) -> None:
        """Register this name for the player, or raise `Refused` if it is taken."""
        if me.player:
            raise Refused("taken", f"the name {me.named} is taken")
        me.player = player
        me.proof = proof
        me.scheme = scheme
        me.known_devices = [device] if device else []
        self._record_password(ctx, me)

    @part.internal("get-scheme")
    def get_scheme(self, ctx: Context, me: AccountName) -> str:
        """Return the parameters and the salt with which to hash a password for `verify`."""
        return me.scheme

    @part.internal("prove")
    def verify(
        self,
        ctx: Context,
        me: AccountName,
        proof: bytes,
        scheme: str = "",
        new: bytes = b"",
        new_scheme: str = "",
        device: str = "",
        network: str = "",
    ) -> dict[str, Any]:
        """Compare a hash, and replace it with `new` if given.

        A wrong password is a result and not an exception, which would roll back the count.
        """
        if scheme != me.scheme:  # the password was changed or rehashed after the caller fetched the salt
            return {"is_stale": True}
        is_owner = ctx.user_name == me.player
        is_first_device = device == throttle.device_tag(me.player)
        if is_owner or is_first_device or device in me.known_devices:
            # These have their own table, so that a stranger's guesses cannot lock them out.
            table = me.device_failures
            source = device or "unknown"
        else:
            table = me.network_failures
            source = network or "unknown"
        if wait_s := throttle.wait_s(table, source, ctx.now):
            return {"wait_s": wait_s}
        is_wrong = not compare_digest(proof, me.proof)
        has_expired = 0 < me.expires_at <= ctx.now
        changes_foreign_password = bool(new) and not is_owner
        if is_wrong or has_expired or changes_foreign_password:
            throttle.count_failure(table, source, ctx.now)
            return {}
        table.pop(source, None)
        if me.expires_at:  # a password from an operator stays valid once it has been used
            me.expires_at = 0.0
            self._record_password(ctx, me)
        if device:
            me.known_devices = with_device(me.known_devices, device)
        if new:
            self.replace_password(ctx, me, new, new_scheme)
        return {"player": me.player, "generation": me.generation}

    def replace_password(self, ctx: Context, me: AccountName, proof: bytes, scheme: str) -> None:
        """Store a new password's hash, in a new generation."""
        me.proof, me.scheme = proof, scheme
        # The clock keeps the generation ahead of the record's, even if an undo has set only this one back.
        me.generation = max(me.generation + 1, int(ctx.now))
        me.device_failures = {}
        me.network_failures = {}
        me.wrong = 0
        me.wait_until = 0.0
        me.expires_at = 0.0
        self._record_password(ctx, me)

    def _record_password(self, ctx: Context, me: AccountName) -> None:
        """Let the name and its hash outlast a restore. This replaces the entry with the former hash."""
        ctx.record(
            "access",
            "password",
            self._restore_password,
            player=me.player,
            proof=me.proof,
            scheme=me.scheme,
            generation=me.generation,
            expires_at=me.expires_at,
        )

    @part.internal("restore-password", create=True)
    def _restore_password(
        self,
        ctx: Context,
        me: AccountName,
        player: str,
        proof: bytes,
        scheme: str,
        generation: int,
        expires_at: float,
    ) -> None:
        me.player = player
        me.proof, me.scheme = proof, scheme
        me.generation = generation
        me.expires_at = expires_at

    @part.internal("upgrade-hash")
    def upgrade_hash(
        self, ctx: Context, me: AccountName, player: str, generation: int, proof: bytes, scheme: str
    ) -> None:
        """Replace the hash with one of the same password that has the current parameters."""
        if (me.player, me.generation) == (player, generation):  # otherwise the password has since changed
            me.proof, me.scheme = proof, scheme
            self._record_password(ctx, me)

    @part.internal("prove-unknown", create=True)
    def verify_unknown(self, ctx: Context, me: Decoy, network: str) -> dict[str, Any]:
        """Answer a guess for an unregistered name as `verify` answers a wrong password."""
        if wait_s := throttle.wait_s(me.network_failures, network, ctx.now):
            return {"wait_s": wait_s}
        throttle.count_failure(me.network_failures, network, ctx.now)
        last_wait = max(failures["until"] for failures in me.network_failures.values())
        ctx.timer("forget").set(self._forget_decoy, at=last_wait + throttle.RETENTION_S)
        return {}

    @part.internal("forget-decoy")
    def _forget_decoy(self, ctx: Context, me: Decoy) -> None:
        ctx.objects.delete(me)

    # --- an operator's reset ---

    @part.internal(RESET_PASSWORD)
    def _reset(self, ctx: Context, me: AccountName, keep_identities: bool = False) -> dict[str, Any]:
        """Replace the password with a random one, which is returned, and sign out all devices.

        This rare handler hashes inline: background work is lost in a crash, and a retry would have to store
        the password.
        """
        password = secrets.token_urlsafe(12)
        scheme = new_scheme()
        self.replace_password(ctx, me, self.hash(me.named, password, scheme), scheme)
        me.expires_at = ctx.now + RESET_LIFETIME_S
        self._record_password(ctx, me)
        self._request_sign_out(ctx, me, keep_identities)
        return {"password": password, "user": me.player, "signed_out": True}

    @part.internal("request-sign-out")
    def _request_sign_out(self, ctx: Context, me: AccountName, keep_identities: bool) -> None:
        ctx.call(
            ctx.objects.user(me.player),
            self._sign_out_after_reset,
            then=self._retry_sign_out,
            name=me.named,
            generation=me.generation,
            keep_identities=keep_identities,
        )

    @part.internal("retry-sign-out")
    def _retry_sign_out(self, ctx: Context, me: AccountName, result: Result, keep_identities: bool) -> None:
        if result.error not in ("", "not_found"):
            ctx.timer("sign-out").set(
                self._request_sign_out, after_s=SIGN_OUT_RETRY_S, keep_identities=keep_identities
            )

    @part.internal("sign-out")
    def _sign_out_after_reset(
        self, ctx: Context, me: Object, name: str, generation: int, keep_identities: bool
    ) -> None:
        record = self._records.find(ctx, me.named)
        if record is None or record.name != name:
            return  # the account was deleted meanwhile
        if record.generation >= generation:
            return  # the devices were already signed out, for this password or a later one
        record.generation = generation
        record.password_was_reset = True
        self._records.on_new_password(ctx, record, "", keep_identities)
        kept = record.identities if keep_identities else []
        self._records.sign_out(ctx, me, except_device="", keep=kept)
