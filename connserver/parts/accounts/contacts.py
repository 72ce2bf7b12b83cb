"""Stores players' e-mail addresses, and mails codes to them.

Invariants:

* A code is drawn inside the job that mails it, and only its hash leaves the job.
* Jobs start on the user object, and whatever holds an address or its hash also holds the login name. That is
  how an erasure finds them, also in the history.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any

from connserver import Context, Object, Plugin, Ref, Reply, Result, sensitive
from connserver.parts import part
from connserver.parts.accounts.mail import (
    REJECTED,
    Mail,
    Mailer,
    MailTexts,
    address_key,
    bad_code,
    code_key,
    deliver,
    new_code,
)
from connserver.parts.accounts.mail_limits import (
    CODE_LIFETIME_S,
    RESETS,
    MailLimits,
    recipient_buckets,
    sender_buckets,
)
from connserver.parts.ordering import Stamps
from connserver.parts.part import Part
from connserver.plugin.fixed_options import NEEDED_BY
from connserver.util.deadlines import remaining_s
from connserver.util.extras import require_extra


@part.kind(
    "contact",
    index=["player"],
    undo="protect",
    fixed=lambda self: {NEEDED_BY: [f"{self.name}-record", "mailer"]},
)
class Contact(Object):
    """The address and the codes of the account `name`, in the player's partition."""

    player: str
    name: str
    email: str = sensitive("")
    pending_email: str = sensitive("")
    language: str = ""
    devices: list[str] = []  # copied for each object
    """The `device_hash` of each device that has entered a code from `email`."""
    generation: int = 0
    """The last verified password generation. An undo or an upgrade can leave the record's behind it."""
    code_expiries: dict[str, float] = sensitive({})
    claimed_keys: list[str] = sensitive([])
    """The names of the player's `MailKey` objects, including those that are being claimed."""
    epoch: str = ""
    """Changes when the codes are revoked, which also revokes those of unfinished jobs."""
    resets_full_at: float = 0.0
    reset_sent_at: float = 0.0


@part.kind("mail-key", undo="protect")
class MailKey(Object):
    """Leads to an account from the hash of a confirmed address or of a reset code, which is its name."""

    player: str = ""
    name: str = ""


def valid_codes(contact: Contact, now: float) -> dict[str, float]:
    """Return the expiry of each code that works now."""
    longest_s = RESETS.interval_s + CODE_LIFETIME_S
    return {key: until for key, until in contact.code_expiries.items() if remaining_s(until, now, longest_s)}


class Contacts(Part):
    """Keeps each player's contact and the keys that lead to it."""

    _Contact = Contact
    _Key = MailKey

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        stamps: Stamps,
        limits: MailLimits,
        mailer: Mailer,
        texts: Mapping[str, MailTexts],
    ) -> None:
        if not isinstance(mailer, Mailer) or not all(isinstance(text, MailTexts) for text in texts.values()):
            raise TypeError(f"accounts {name}: pass a Mailer as `mailer`, and MailTexts in `mail_texts`")
        require_extra("providers", "accounts with a mailer", ("email_validator",))
        self._stamps = stamps
        self._limits = limits
        self._mailer = mailer
        self._texts = {language.lower(): text for language, text in texts.items()}
        plugin.providers.append(mailer)
        super().__init__(plugin, name)

    def find(self, ctx: Context, player: str) -> Contact | None:
        """Return the contact of a player in this partition, if there is one."""
        return next(iter(ctx.objects.where(self._Contact, player=player)), None)

    def ensure(self, ctx: Context, me: Object, name: str) -> Contact:
        """Return the contact of the player with this account name."""
        contact = self.find(ctx, me.named)
        if contact is None:
            contact = ctx.objects.create(self._Contact, near=me, player=me.named, name=name)
        return contact

    def key(self, ctx: Context, key: str) -> Ref[MailKey]:
        """Return a reference to a key, which need not exist."""
        return ctx.objects.named(self._Key, key)

    def claim(self, ctx: Context, contact: Contact, key: str, **for_then: Any) -> Reply:
        """Make a key lead to the contact. The result is false if another player has it."""
        contact.claimed_keys = sorted({*contact.claimed_keys, key})
        return ctx.call(
            self.key(ctx, key),
            self._take,
            player=contact.player,
            name=contact.name,
            sent_at=ctx.now,
            **for_then,
        )

    @part.internal("take-mail-key", create=True)
    def _take(self, ctx: Context, me: MailKey, player: str, name: str, sent_at: float = 0.0) -> bool:
        is_latest = self._stamps.accept(ctx, sent_at, f"{me.ref} {player}")
        if is_latest and not me.player:
            me.player = player
            me.name = name
        if not me.player:  # the player's release has overtaken this claim
            ctx.objects.delete(me)
        return me.player == player

    def _release(self, ctx: Context, contact: Contact, keys: set[str]) -> None:
        for key in sorted(keys.intersection(contact.claimed_keys)):
            contact.claimed_keys.remove(key)
            ctx.call(self.key(ctx, key), self._delete_key, player=contact.player, sent_at=ctx.now)

    @part.internal("release-mail-key", create=True)
    def _delete_key(self, ctx: Context, me: MailKey, player: str, sent_at: float = 0.0) -> None:
        is_latest = self._stamps.accept(ctx, sent_at, f"{me.ref} {player}")
        is_released = is_latest and me.player == player
        is_unclaimed = not me.player  # it exists only because of this call
        if is_released or is_unclaimed:
            ctx.objects.delete(me)

    def revoke_codes(self, ctx: Context, contact: Contact) -> None:
        """Revoke all codes and the unconfirmed address."""
        contact.code_expiries = {}
        contact.pending_email = ""
        contact.epoch = secrets.token_hex(8)
        self._release(ctx, contact, {*contact.claimed_keys} - {address_key(contact.email)})
        self.record_address(ctx, contact)

    def record_address(self, ctx: Context, contact: Contact) -> None:
        """Let the confirmed address of the player `me` outlast a restore, which must revive no code."""
        ctx.record(
            "access",
            f"{self.name} email",
            self._restore_address,
            name=contact.name,
            email=contact.email,
            language=contact.language,
            devices=contact.devices,
        )

    @part.internal("restore-email")
    def _restore_address(
        self, ctx: Context, me: Object, name: str, email: str, language: str, devices: list[str]
    ) -> None:
        contact = self.ensure(ctx, me, name)
        contact.name = name
        contact.email = email
        contact.language = language
        contact.devices = devices
        self.revoke_codes(ctx, contact)
        if email:
            key = address_key(email)
            contact.claimed_keys = [key]
            ctx.call(self.key(ctx, key), self._restore_key, player=me.named, name=name, sent_at=ctx.now)

    @part.internal("restore-mail-key", create=True)
    def _restore_key(self, ctx: Context, me: MailKey, player: str, name: str, sent_at: float) -> None:
        # The key may still lead to its former owner, whose entry in the ledger can come after this one.
        me.player = player
        me.name = name
        self._take(ctx, me, player, name, sent_at)

    def replace_email(self, ctx: Context, contact: Contact, email: str) -> None:
        """Replace the confirmed address with a claimed one, or with none, and notify the former one."""
        if contact.email.lower() not in ("", email.lower()):
            contact.devices = []
            self.send(ctx, contact, "removed")
        contact.email = email
        self.revoke_codes(ctx, contact)

    def send(
        self, ctx: Context, contact: Contact, purpose: str, lifetime_s: float = 0.0, network: str = ""
    ) -> None:
        """Mail the field `purpose` of `MailTexts`, with a code if that has a lifetime.

        `network` is the one whose limits a confirmation was charged to.
        """
        ctx.background(
            self._send,
            then=self._store_code,
            email=contact.pending_email if purpose == "confirm" else contact.email,
            name=contact.name,
            language=contact.language,
            purpose=purpose,
            lifetime_s=lifetime_s,
            epoch=contact.epoch,
            network=network,
        )

    @part.background("send-mail", durable=True, timeout_s=120, retries=6, backoff_s=15)
    def _send(self, email: str, name: str, language: str, purpose: str, lifetime_s: float) -> str:
        choices = (language, language.partition("-")[0], *self._texts)
        texts = next(self._texts[choice] for choice in choices if choice in self._texts)
        code = new_code(self._mailer)
        values = {"game": self.plugin.name, "name": name, "code": code, "minutes": int(lifetime_s / 60)}
        subject, body = (text.format(**values) for text in getattr(texts, purpose).strip().split("\n", 1))
        deliver(self._mailer, Mail(email, subject.strip(), body.strip()))
        return code_key(purpose, code)

    @part.internal("mail-sent")
    def _store_code(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        purpose: str,
        lifetime_s: float,
        epoch: str,
        email: str = "",
        network: str = "",
    ) -> None:
        contact = self.find(ctx, me.named)
        if (failure := result.failure()) is not None:
            if failure.code != "erased":
                ctx.log.warning("a mail was not sent", purpose=purpose, reason=failure.reason)
            # A player who has retried through an outage must not have to wait once it is over.
            if contact is not None and failure.code not in ("erased", REJECTED):
                if purpose == "reset":
                    contact.reset_sent_at = 0.0
                elif network:
                    buckets = sender_buckets(me.named, network) + recipient_buckets(email, network)
                    self._limits.refund(ctx, buckets)
            return
        if not lifetime_s:
            return  # the mail was a notice without a code
        if contact is None or contact.epoch != epoch:
            return  # the codes were revoked while the mail was being sent
        key = str(result.value)
        valid = valid_codes(contact, ctx.now)
        expired_keys = contact.code_expiries.keys() - valid.keys()
        self._release(ctx, contact, expired_keys)
        contact.code_expiries = {**valid, key: ctx.now + lifetime_s}
        if purpose == "reset":  # its user is not signed in, so the code must lead to the account
            self.claim(ctx, contact, key)

    def use_code(self, ctx: Context, me: Object, key: str) -> Contact:
        """Use up one of the player's codes, or raise `Refused`."""
        contact = self.find(ctx, me.named)
        if contact is None or key not in valid_codes(contact, ctx.now):
            raise bad_code()
        del contact.code_expiries[key]
        return contact

    @part.hook("email", "on_export")
    def describe(self, ctx: Context, me: Object) -> dict[str, str]:
        """Return the player's addresses and their language."""
        contact = self.find(ctx, me.named)
        return {field: getattr(contact, field, "") for field in ("email", "pending_email", "language")}

    @part.hook("clean-email", "on_delete")
    def _delete_contact(self, ctx: Context, user: str) -> None:
        if (contact := self.find(ctx, user)) is not None:
            self._release(ctx, contact, {*contact.claimed_keys})
            ctx.objects.delete(contact)
