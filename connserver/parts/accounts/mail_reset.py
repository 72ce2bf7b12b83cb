"""Resetting a forgotten password with a code that is mailed to the confirmed address.

Invariant: nothing that a stranger can do revokes a code, and a code outlasts the rate limit that its mail
has caused. The owner therefore either has a valid code or can get one.
"""

from __future__ import annotations

from typing import Final, TypedDict

from connserver import Context, Object, Plugin, Reply, Result, sensitive
from connserver.parts import part
from connserver.parts.accounts.contacts import Contacts, MailKey, valid_codes
from connserver.parts.accounts.credentials import Credentials
from connserver.parts.accounts.departures import Departures
from connserver.parts.accounts.kinds import AccountName, device_hash, with_device
from connserver.parts.accounts.mail import address_key, bad_code, checked_address, code_key
from connserver.parts.accounts.mail_limits import CODE_LIFETIME_S, RESETS
from connserver.parts.accounts.password_sign_in import value_of
from connserver.parts.accounts.progress import may_lose_progress, progress_refusal
from connserver.parts.accounts.records import Records, calling_device, credential_revoked, has_password
from connserver.parts.accounts.throttle import device_tag
from connserver.parts.part import Part
from connserver.parts.passwords import HASHING_QUEUE, check_password, hash_password, new_scheme
from connserver.util.deadlines import remaining_s

REPLACEMENT_S: Final = 900.0
"""After this time, a code that was revoked or rejected is replaced despite `RESETS`."""


class AccountReset(TypedDict):
    """The player and the account name whose password was reset."""

    user: str
    name: str


class MailReset(Part):
    """A reset starts on the calling user, who is usually a guest, and continues on the account's owner."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        records: Records,
        credentials: Credentials,
        contacts: Contacts,
        departures: Departures,
    ) -> None:
        self._records = records
        self._credentials = credentials
        self._departures = departures
        self._contacts = contacts
        super().__init__(plugin, name)

    @part.internal("get-mail-key", after_commit=True)  # or a reply's timing would reveal an address
    def _get_owner(self, ctx: Context, me: Object, sends_code: bool = False) -> dict[str, str]:
        assert isinstance(me, MailKey)
        if sends_code:
            ctx.call(ctx.objects.user(me.player), self._send_code, missing_ok=True, key=me.named)
        return {"player": me.player, "name": me.name}

    # --- requesting a code ---

    @part.method("request_reset", rate_hz=0.5)
    def _request(self, ctx: Context, me: Object, email: str) -> None:
        """Mail a code for `finish_reset`, if an account has confirmed this address."""
        self._look_up(ctx, me, Result(), address_key(checked_address(email)))

    @part.background("defer-reset", durable=True)
    def _do_nothing(self) -> None:
        """Only stored jobs name this. Its `then` is `_look_up`."""

    @part.internal("look-up-email")
    def _look_up(self, ctx: Context, me: Object, result: Result, key: str) -> None:
        ctx.call(self._contacts.key(ctx, key), self._get_owner, missing_ok=True, sends_code=True)

    @part.internal("email-looked-up")
    def _forward(self, ctx: Context, me: Object, result: Result, key: str) -> None:
        """Only stored lookups name this as their `then`."""
        if result.ok:
            ctx.call(ctx.objects.user(result["player"]), self._send_code, missing_ok=True, key=key)

    @part.internal("send-reset")
    def _send_code(self, ctx: Context, me: Object, key: str) -> None:
        contact = self._contacts.find(ctx, me.named)
        if contact is None or address_key(contact.email) != key:  # removed since the lookup
            return
        if wait_s := RESETS.wait_s(contact.resets_full_at, ctx.now):
            codes = valid_codes(contact, ctx.now)
            valid_until = max(codes.get(claimed, 0.0) for claimed in contact.claimed_keys)
            if valid_until > ctx.now + wait_s:
                return  # the owner has a code that outlasts the rate limit
            if remaining_s(contact.reset_sent_at + REPLACEMENT_S, ctx.now, REPLACEMENT_S):
                return  # it is too early to replace the last mail
        else:
            contact.resets_full_at = RESETS.take(contact.resets_full_at, ctx.now)
        contact.reset_sent_at = ctx.now
        lifetime_s = RESETS.wait_s(contact.resets_full_at, ctx.now) + CODE_LIFETIME_S
        self._contacts.send(ctx, contact, "reset", lifetime_s)

    # --- using it ---

    @part.method("finish_reset", rate_hz=0.5)
    def _finish(
        self, ctx: Context, me: Object, token: str, password: str, unlink: bool = False, switch: bool = False
    ) -> Reply[AccountReset]:
        """Set a new password with a mailed code, and sign in. Reconnect as the returned `user`."""
        calling_device(ctx)
        key = code_key("reset", token)
        target = self._contacts.key(ctx, key)
        return ctx.call(
            target,
            self._get_owner,
            then=self._start_hash,
            key=key,
            password=sensitive(password),
            unlink=unlink,
            switch=switch,
        )

    @part.internal("code-looked-up")
    def _start_hash(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        key: str,
        password: str,
        unlink: bool,
        switch: bool = False,
    ) -> Reply:
        if result.error == "not_found":
            raise bad_code()
        check_password(password, value_of(result)["name"])
        # Before the code is used up, because the client sends it again once the player has agreed.
        is_leaving = result["player"] != me.named
        if is_leaving and not switch and may_lose_progress(ctx, me, self._records.find(ctx, me.named)):
            raise progress_refusal()
        return ctx.background(
            self._hash,
            then=self._submit,
            password=password,
            scheme=new_scheme(),
            player=result["player"],
            key=key,
            unlink=unlink,
        )

    @part.background("hash-reset", queue=HASHING_QUEUE)
    def _hash(self, password: str, scheme: str, **for_then: object) -> bytes:
        return hash_password(password, scheme)

    @part.internal("reset-hashed")
    def _submit(
        self, ctx: Context, me: Object, result: Result, scheme: str, player: str, key: str, unlink: bool
    ) -> Reply:
        owner = ctx.objects.user(player)
        proof = sensitive(value_of(result))
        device = calling_device(ctx)
        return ctx.call(
            owner,
            self._redeem,
            key=key,
            proof=proof,
            scheme=sensitive(scheme),
            device=device,
            unlink=unlink,
            **self._departures.call_options(ctx, me),
        )

    @part.internal("redeem-code")
    def _redeem(
        self, ctx: Context, me: Object, key: str, proof: bytes, scheme: str, device: str, unlink: bool
    ) -> Reply:
        contact = self._contacts.use_code(ctx, me, key)
        self._contacts.revoke_codes(ctx, contact)  # or a thief could confirm an address before the sign-out
        return ctx.call(
            self._credentials.account(ctx, contact.name),
            self._replace_password,
            then=self._sign_in,
            player=me.named,
            generation=max(contact.generation, self._records.registered(ctx, me).generation),
            proof=sensitive(proof),
            scheme=sensitive(scheme),
            device=device,
            unlink=unlink,
        )

    @part.internal("reset-by-mail")
    def _replace_password(
        self, ctx: Context, me: Object, player: str, generation: int, proof: bytes, scheme: str, device: str
    ) -> int:
        assert isinstance(me, AccountName)
        if me.player != player or me.generation > generation:  # a new password has overtaken the code
            raise bad_code()
        self._credentials.replace_password(ctx, me, proof, scheme)
        me.known_devices = [device_tag(device)]
        return me.generation

    @part.internal("was-reset-by-mail")
    def _sign_in(self, ctx: Context, me: Object, result: Result, device: str, unlink: bool) -> AccountReset:
        generation = value_of(result)["result"]
        record = self._records.find(ctx, me.named)
        contact = self._contacts.find(ctx, me.named)
        if record is None or contact is None or not has_password(record, contact.name, generation):
            raise credential_revoked()
        record.generation = generation
        record.password_was_reset = False
        # By default identities stay, or a game that signs in at each start would link them to a new guest.
        kept = [] if unlink else [*record.identities]
        self._records.sign_out(ctx, me, except_device=device, keep=kept)
        self._contacts.revoke_codes(ctx, contact)
        if contact.email:  # unless it was removed meanwhile
            contact.devices = with_device(contact.devices, device_hash(device))
            self._contacts.record_address(ctx, contact)
            self._contacts.send(ctx, contact, "was_reset")
        return {"user": me.named, "name": record.name}
