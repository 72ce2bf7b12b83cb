"""The `Accounts` part, and what concerns an account as a whole: showing, exporting and deleting it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from connserver import Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.accounts.addresses import Addresses
from connserver.parts.accounts.contacts import Contacts
from connserver.parts.accounts.credentials import Credentials
from connserver.parts.accounts.departures import Departures
from connserver.parts.accounts.expiry import GuestExpiry
from connserver.parts.accounts.identities import Identities
from connserver.parts.accounts.imports import ImportedAccount, ImportingCredentials
from connserver.parts.accounts.kinds import AccountRecord, has_device, identity_id, provider_of
from connserver.parts.accounts.mail import Mailer, MailTexts
from connserver.parts.accounts.mail_limits import MailLimits
from connserver.parts.accounts.mail_reset import MailReset
from connserver.parts.accounts.password_sign_in import PasswordSignIn, verified_player
from connserver.parts.accounts.records import Records
from connserver.parts.identity_providers import IdentityProvider, SignInProvider
from connserver.parts.part import Part


class Accounts(Part):
    """Persistent guest accounts that can be upgraded with a password, with no separate auth service.

    Example:

        plugin = Plugin("game", "1.0")
        Accounts(plugin, "account")

    [Players, accounts and login](../players.md) explains the setup. Clients call
    [methods](players.md#client-methods) such as `account.register`, and can sign in with the
    [`providers`](sign-in.md).

    With a [`mailer`](email.md), players can reset their own password. `mail_texts` maps languages to
    `MailTexts`, and its first entry is the default. `confirmations_per_hour` limits the whole game's mail to
    unconfirmed addresses.

    `verify_imported(password, old_hash)` returns True if a password matches the hash of an
    [imported account](../players.md#import-existing-accounts). It runs in the background.

    Only guests without progress [expire](players.md#guest-expiry). With `guest_days`, every guest who stays
    away for that long is deleted, and loses their progress.

    The stored kinds are `NAME-record`, `NAME-name`, `NAME-identity`, `NAME-stamp` and `NAME-decoy`.
    """

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        *,
        providers: Iterable[IdentityProvider | SignInProvider] = (),
        guest_days: float | None = None,
        mailer: Mailer | None = None,
        mail_texts: Mapping[str, MailTexts] | None = None,
        confirmations_per_hour: int = 1000,
        verify_imported: Callable[[str, str], bool] | None = None,
    ) -> None:
        if guest_days is not None and guest_days <= 0:
            raise ValueError(f"accounts {name}: `guest_days` must be above 0, not {guest_days}")
        plugin.accounts.add(name)
        plugin.confirmed_methods |= {f"{name}.{method}" for method in ("enter", "finish_reset", "connect")}
        self._records = Records(plugin, name)
        if verify_imported is None:
            self._credentials = Credentials(plugin, name, self._records)
        else:
            self._credentials = ImportingCredentials(plugin, name, self._records, verify_imported)
        self._expiry = GuestExpiry(plugin, name, self._records, guest_days)
        departures = Departures(plugin, name, self._records, self._expiry)
        self._passwords = PasswordSignIn(plugin, name, self._records, self._credentials, departures)
        self._identities = Identities(plugin, name, self._records, departures, providers)
        self._contacts: Contacts | None = None
        if mailer is not None:
            limits = MailLimits(plugin, name, confirmations_per_hour)
            self._contacts = Contacts(
                plugin, name, self._records.stamps, limits, mailer, mail_texts or {"en": MailTexts()}
            )
            Addresses(plugin, name, self._records, self._passwords, self._contacts, limits)
            MailReset(plugin, name, self._records, self._credentials, self._contacts, departures)
        super().__init__(plugin, name)

    def subject(self, ctx: Context, me: Object, provider: str) -> str:
        """Return the player's user ID at a provider, such as their Steam ID, or "" if none is linked."""
        return self._identities.subject(ctx, me, provider)

    def import_account(
        self,
        ctx: Context,
        name: str,
        old_hash: str,
        fill: Callable[..., Any] | None = None,
        /,
        **arguments: Any,
    ) -> Reply[ImportedAccount]:
        """Create a player with an account name, and the hash of its password from a former server.

        The internal method `fill` then runs on that player with the `arguments`. The result has the login
        name as `user`. A name that is registered already is refused with `taken`, and nothing changes. If
        `fill` fails or refuses, the player is erased again, and the import is refused with `not_filled`.
        """
        if not isinstance(self._credentials, ImportingCredentials):
            raise TypeError(f"accounts {self.name}: pass `verify_imported` to Accounts before you import")
        return self._credentials.import_account(ctx, name, old_hash, fill, arguments)

    @part.method("show")
    def _show(self, ctx: Context, me: Object) -> dict[str, Any]:
        """Return the account's name and linked identities."""
        record = self._records.find(ctx, me.named)
        shown: dict[str, Any] = {"name": "", "providers": [], "identities": [], "password_was_reset": False}
        if record is not None:
            shown["name"] = record.name
            shown["providers"] = [provider_of(identity) for identity in record.identities]
            shown["identities"] = _describe_identities(record, ctx.claims.get("browser"))
            shown["password_was_reset"] = record.password_was_reset
        if self._contacts is not None:
            shown |= self._contacts.describe(ctx, me)
        return shown

    @part.method("export", rate_hz=0.1)
    def _export(self, ctx: Context, me: Object) -> dict[str, Any] | Reply[dict[str, Any]]:
        """Return the player's data, without what the game hides from them."""
        return ctx.export_user(me)

    @part.hook("data", "on_export")
    def _export_record(self, ctx: Context, me: Object) -> dict[str, Any]:
        record = self._records.find(ctx, me.named)
        if record is None:
            return {}
        identities = [
            {
                "provider": entry["provider"],
                "subject": identity.partition(" ")[2],
                "linked_at": entry["linked_at"],
            }
            for identity, entry in zip(record.identities, _describe_identities(record, None), strict=True)
        ]
        return {
            "name": record.name,
            "identities": identities,
            "devices": len(record.browsers),
            "has_paid": record.has_paid,
        }

    @part.method("delete", rate_hz=0.5)
    def _delete(
        self, ctx: Context, me: Object, confirm: bool = False, password: str = ""
    ) -> Reply[None] | None:
        """Erase the player for good. Needs `confirm: true`, and the `password` if the account has one."""
        if not confirm:
            raise Refused(
                "not_confirmed", "deletion cannot be undone: ask the player, then send `confirm: true`"
            )
        record = self._records.find(ctx, me.named)
        if record is None or not record.name:
            ctx.erase_user(me)
            return None
        if not password:
            raise Refused("password", "this account has a password: send it as `password`")
        return self._passwords.hash_passwords(ctx, record.name, [password], self._submit_deletion)

    @part.internal("confirm-deletion")
    def _submit_deletion(
        self, ctx: Context, me: Object, result: Result, name: str, schemes: list[str]
    ) -> Reply:
        return self._passwords.submit_hashes(ctx, result, name, schemes, self._finish_deletion, name=name)

    @part.internal("deletion-confirmed")
    def _finish_deletion(self, ctx: Context, me: Object, result: Result, name: str) -> None:
        player, generation = verified_player(result)
        self._records.require_password(ctx, me, player, name, generation)
        ctx.erase_user(me)

    @part.hook("clean", "on_delete")
    def _delete_record(self, ctx: Context, user: str) -> None:
        record = self._records.find(ctx, user)
        if record is None:
            return
        if record.name:
            self._records.request_release(ctx, self._credentials.account(ctx, record.name), user)
        self._records.unlink(ctx, record, keep=())
        # The first device can come back as a new guest with this login name. Remaining sessions of other
        # devices would then act as that guest.
        ctx.kick(ctx.objects.user(user))
        ctx.objects.delete(record)


def _describe_identities(record: AccountRecord, device: str | None) -> list[dict[str, Any]]:
    described = []
    for identity in record.identities:
        link = record.links.get(identity_id(identity), {"at": 0.0, "devices": []})
        described.append(
            {
                "id": identity_id(identity),
                "provider": provider_of(identity),
                "linked_at": link["at"] or None,
                "used_here": has_device(link["devices"], device or ""),
            }
        )
    return described
