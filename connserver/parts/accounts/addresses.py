"""Setting, confirming and removing an e-mail address. These handlers run on the calling user."""

from __future__ import annotations

from math import ceil
from typing import Annotated

from connserver import Bounds, Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.accounts.contacts import Contact, Contacts
from connserver.parts.accounts.kinds import AccountRecord, device_hash, has_device, with_device
from connserver.parts.accounts.mail import address_key, checked_address, code_key
from connserver.parts.accounts.mail_limits import (
    CODE_LIFETIME_S,
    MailLimits,
    recipient_buckets,
    sender_buckets,
)
from connserver.parts.accounts.password_sign_in import PasswordSignIn, value_of, verified_player
from connserver.parts.accounts.records import EMAIL, Records, calling_device, credential_revoked
from connserver.parts.ordering import resend_later
from connserver.parts.part import Part

Language = Annotated[str, Bounds(max_length=35)]


class Addresses(Part):
    """An address is looked up only after its code was entered, so only its owner learns that it is taken."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        records: Records,
        passwords: PasswordSignIn,
        contacts: Contacts,
        limits: MailLimits,
    ) -> None:
        self._records = records
        self._passwords = passwords
        self._contacts = contacts
        self._limits = limits
        records.on_new_password = self._review_address
        super().__init__(plugin, name)

    @part.method("set_email", rate_hz=0.5)
    def _set(
        self, ctx: Context, me: Object, email: str, password: str, language: Language = ""
    ) -> Reply[None]:
        """Mail a code for `confirm_email` to a new address. Until then, the former address stays in use."""
        language = language.lower().replace("_", "-")
        return self._check_password(ctx, me, password, checked_address(email), language)

    @part.method("remove_email", rate_hz=0.5)
    def _remove(self, ctx: Context, me: Object, password: str) -> Reply[None]:
        """Remove the account's e-mail addresses."""
        return self._check_password(ctx, me, password, "", "")

    def _check_password(self, ctx: Context, me: Object, password: str, email: str, language: str) -> Reply:
        calling_device(ctx)
        name = self._records.registered(ctx, me).name
        return self._passwords.hash_passwords(
            ctx, name, [password], self._submit, email=email, language=language
        )

    @part.internal("authorize-email")
    def _submit(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str,
        schemes: list[str],
        email: str,
        language: str,
    ) -> Reply:
        return self._passwords.submit_hashes(
            ctx, result, name, schemes, self._change, name=name, email=email, language=language
        )

    @part.internal("email-authorized")
    def _change(
        self, ctx: Context, me: Object, result: Result, name: str, email: str, language: str, network: str
    ) -> Reply | None:
        player, generation = verified_player(result)
        self._records.require_password(ctx, me, player, name, generation)
        contact = self._contacts.ensure(ctx, me, name)
        contact.generation = generation or 0
        contact.language = language or contact.language
        if not email:
            self._contacts.replace_email(ctx, contact, "")
            return None
        buckets = sender_buckets(player, network)
        return self._limits.take(
            ctx, buckets, then=self._propose, email=email, network=network, epoch=contact.epoch
        )

    def _unchanged_contact(self, ctx: Context, me: Object, epoch: str) -> Contact:
        """Refuse a request that a new password, another address or a deletion has overtaken."""
        contact = self._contacts.find(ctx, me.named)
        if contact is None or contact.epoch != epoch:
            raise credential_revoked()
        return contact

    @part.internal("propose-email")
    def _propose(
        self, ctx: Context, me: Object, result: Result, email: str, network: str, epoch: str
    ) -> None:
        if wait_s := ceil(value_of(result)["result"]):
            raise Refused("wait", f"too many mails: try again in {wait_s} s", retry_after_ms=1000 * wait_s)
        contact = self._unchanged_contact(ctx, me, epoch)
        if contact.pending_email != email:
            self._contacts.revoke_codes(ctx, contact)
            contact.pending_email = email
        # The reply does not wait for these limits: they show whether others have entered the address.
        self._check_recipient(ctx, me, network, contact.epoch)

    @part.internal("check-recipient")
    def _check_recipient(self, ctx: Context, me: Object, network: str, epoch: str) -> None:
        contact = self._contacts.find(ctx, me.named)
        if contact is not None and contact.epoch == epoch:
            buckets = recipient_buckets(contact.pending_email, network)
            self._limits.take(ctx, buckets, then=self._send_code, network=network, epoch=epoch)

    @part.internal("send-confirmation")
    def _send_code(self, ctx: Context, me: Object, result: Result, epoch: str, network: str = "") -> None:
        contact = self._contacts.find(ctx, me.named)
        if not result.ok:
            resend_later(ctx, self._check_recipient, network=network, epoch=epoch)
        elif result["result"]:  # the seconds until the empty bucket has a token
            ctx.log.info("a mail was not sent", purpose="confirm", reason="the mailbox is rate-limited")
        elif contact is not None and contact.epoch == epoch:
            self._contacts.send(ctx, contact, "confirm", CODE_LIFETIME_S, network)

    @part.method("confirm_email", rate_hz=0.5)
    def _confirm(self, ctx: Context, me: Object, token: str) -> Reply[None]:
        """Confirm the address from `set_email` with the code that was mailed to it."""
        device = device_hash(calling_device(ctx))
        contact = self._contacts.use_code(ctx, me, code_key("confirm", token))
        key = address_key(contact.pending_email)
        return self._contacts.claim(ctx, contact, key, then=self._adopt, epoch=contact.epoch, device=device)

    @part.internal("email-claimed")
    def _adopt(self, ctx: Context, me: Object, result: Result, epoch: str, device: str) -> None:
        contact = self._unchanged_contact(ctx, me, epoch)
        if not value_of(result)["result"]:
            raise Refused(
                "taken", "another account has this address: reset its password, or use another address"
            )
        self._contacts.replace_email(ctx, contact, contact.pending_email)
        contact.devices = with_device(contact.devices, device)
        self._contacts.record_address(ctx, contact)

    def _review_address(self, ctx: Context, record: AccountRecord, device: str, keep: bool) -> list[str]:
        """Treat the address like an identity, because a thief's address could reset the new password."""
        contact = self._contacts.find(ctx, record.player)
        if contact is None:
            return []
        was_confirmed_here = has_device(contact.devices, device)
        if keep or was_confirmed_here or not contact.email:
            self._contacts.revoke_codes(ctx, contact)
            return []
        self._contacts.replace_email(ctx, contact, "")
        return [EMAIL]
