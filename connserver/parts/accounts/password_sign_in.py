"""Registering, signing in with a password and changing it. These handlers run on the calling user.

Checking a password takes three steps: fetch the scheme from the account name, hash in the background, and
send the hash to the account name. An unregistered name takes the same steps, with a decoy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final, TypedDict

from connserver import Bounds, ClientError, Context, Object, Plugin, Refused, Reply, Result, sensitive
from connserver.parts import part
from connserver.parts.accounts.credentials import Credentials
from connserver.parts.accounts.departures import Departures
from connserver.parts.accounts.identities import MAX_IDENTITIES
from connserver.parts.accounts.kinds import has_device, identity_id, provider_of
from connserver.parts.accounts.progress import may_lose_progress, progress_refusal
from connserver.parts.accounts.records import (
    EMAIL,
    AccountSignIn,
    Records,
    calling_device,
)
from connserver.parts.accounts.throttle import device_tag, network_tag
from connserver.parts.part import Part
from connserver.parts.passwords import (
    HASHING_QUEUE,
    MAX_TYPED_NAME_CHARS,
    NAME_LENGTHS,
    PASSWORD_LENGTHS,
    check_password,
    checked_name,
    is_current,
    new_scheme,
    raise_if_wrong,
)
from connserver.protocol.names import ASSIGN_ACCOUNT_NAME, folded

WRONG_CREDENTIALS: Final = "the name or the password is wrong"

IdentityIds = Annotated[list[Annotated[str, Bounds(max_length=64)]], Bounds(max_length=MAX_IDENTITIES + 1)]
"""The IDs of identities, and `EMAIL`."""


class PasswordChange(TypedDict):
    """The providers that a change of the password has unlinked."""

    unlinked: list[str]


class PasswordSignIn(Part):
    """Registration, sign-in and password changes.

    Handlers pass along lists of `passwords` and their `schemes`: first the one to check, then any new one.
    """

    def __init__(
        self, plugin: Plugin, name: str, records: Records, credentials: Credentials, departures: Departures
    ) -> None:
        self._records = records
        self._credentials = credentials
        self._departures = departures
        super().__init__(plugin, name)

    @part.background("hash", queue=HASHING_QUEUE)
    def _hash(self, name: str, passwords: list[str], schemes: list[str], **for_then: Any) -> list[bytes]:
        return [self._credentials.hash(name, *pair) for pair in zip(passwords, schemes, strict=True)]

    # --- registering ---

    @part.method("register", rate_hz=0.5)
    def _register(self, ctx: Context, me: Object, name: str, password: str) -> Reply[None]:
        """Add an account name and a password, with which the player can sign in on other devices."""
        calling_device(ctx)
        self._require_unregistered(ctx, me)
        name = checked_name(name, ctx.level)
        check_password(password, name)
        schemes = [new_scheme()]
        return ctx.background(
            self._hash, then=self._claim_name, name=name, passwords=[password], schemes=schemes
        )

    def _require_unregistered(self, ctx: Context, me: Object) -> None:
        record = self._records.find(ctx, me.named)
        if record is not None and record.name:
            raise Refused("registered", f"this player is registered as {record.name}")

    @part.internal("choose")
    def _claim_name(self, ctx: Context, me: Object, result: Result, name: str, schemes: list[str]) -> Reply:
        (proof,) = value_of(result)
        device = calling_device(ctx)  # the session may have ended during hashing, with a sign-out or deletion
        return self._request_name(ctx, me, name, proof=proof, scheme=schemes[0], device=device_tag(device))

    @part.internal(ASSIGN_ACCOUNT_NAME)
    def _assign_name(self, ctx: Context, me: Object, name: str) -> Reply:
        """Register a name for an operator. No password matches it until the operator resets that."""
        name = checked_name(name, ctx.level)
        return self._request_name(ctx, me, name, proof=b"", scheme="", device="")

    def _request_name(
        self, ctx: Context, me: Object, name: str, *, proof: bytes, scheme: str, device: str
    ) -> Reply:
        self._require_unregistered(ctx, me)  # another tab may have registered first
        record = self._records.ensure(ctx, me)
        record.name = name
        record.is_claiming_name = True
        return ctx.call(
            self._credentials.account(ctx, name),
            self._credentials.take_name,
            then=self._finish_registration,
            player=me.named,
            proof=sensitive(proof),
            scheme=sensitive(scheme),
            device=device,
            name=name,
        )

    @part.internal("chosen")
    def _finish_registration(self, ctx: Context, me: Object, result: Result, name: str = "") -> Result:
        record = self._records.find(ctx, me.named)
        if record is None:
            return result
        record.is_claiming_name = False
        if result.ok:
            self._records.record_access(ctx, record)
        elif name in ("", record.name):  # the claim has failed, so the player is unregistered again
            record.name = ""
            self._records.drop_if_empty(ctx, record)
        return result

    # --- checking a password ---

    def hash_passwords(
        self, ctx: Context, name: str, passwords: list[str], then: Callable[..., Any], **arguments: Any
    ) -> Reply:
        """Hash passwords for an account. `then` receives the hashes, and passes them to `submit_hashes`."""
        if not 0 < len(passwords[0]) < PASSWORD_LENGTHS.stop:  # an imported one can be short
            raise Refused("wrong", WRONG_CREDENTIALS)
        return ctx.call(
            self._credentials.account(ctx, name),
            self._credentials.get_scheme,
            then=self._hash_with_scheme,
            name=sensitive(name),  # players sometimes type their password into this field
            passwords=sensitive(passwords),
            step=f"{self.plugin.name}.{then.__name__}",
            arguments=arguments,
        )

    @part.internal("hash-with-scheme")
    def _hash_with_scheme(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str,
        passwords: list[str],
        step: str,
        arguments: dict[str, Any],
    ) -> Reply:
        is_unknown = result.error == "not_found"
        schemes = [new_scheme() for _ in passwords]
        if not is_unknown:
            schemes[0] = value_of(result)["result"]
        return ctx.background(
            self._hash,
            then=step,
            name=name,
            passwords=passwords,
            schemes=schemes,
            is_unknown=is_unknown,
            **arguments,
        )

    def submit_hashes(
        self,
        ctx: Context,
        hashes: Result,
        account: str,
        schemes: list[str],
        then: Callable[..., Any],
        /,
        **arguments: Any,
    ) -> Reply:
        """Send hashes to the account name. `then` passes its result to `verified_player`."""
        proof, *new = value_of(hashes)
        if new:
            arguments |= {"new": sensitive(new[0]), "new_scheme": sensitive(schemes[1])}
        return ctx.call(
            self._credentials.account(ctx, account),
            self._credentials.verify,
            then=then,
            proof=sensitive(proof),
            scheme=sensitive(schemes[0]),
            device=device_tag(str(ctx.claims.get("browser", ""))),
            network=network_tag(ctx.address),
            **arguments,
        )

    # --- signing in ---

    @part.method("enter", rate_hz=0.5)
    def _enter(
        self, ctx: Context, me: Object, name: str, password: str, switch: bool = False
    ) -> Reply[AccountSignIn]:
        """Sign this device in to an account. Reconnect as the returned `user`."""
        calling_device(ctx)
        if len(name) > MAX_TYPED_NAME_CHARS:  # before folding, which can take quadratic time
            raise Refused("wrong", WRONG_CREDENTIALS)
        name = folded(name)
        if len(name) not in NAME_LENGTHS:
            raise Refused("wrong", WRONG_CREDENTIALS)
        return self.hash_passwords(ctx, name, [password], self._submit_sign_in, switch=switch)

    @part.internal("knock")
    def _submit_sign_in(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str,
        passwords: list[str],
        schemes: list[str],
        is_unknown: bool = False,
        switch: bool = False,
    ) -> Reply:
        if is_unknown:
            value_of(result)  # a failure of the hashing must look as it does for a registered name
            decoy = self._credentials.decoy(ctx, name)
            network = network_tag(ctx.address)
            return ctx.call(
                decoy,
                self._credentials.verify_unknown,
                then=self._finish_sign_in,
                network=network,
                name=sensitive(name),
            )
        # Hashing again only after a success keeps an outdated hash from making wrong guesses slower.
        to_rehash = "" if is_current(schemes[0]) else passwords[0]
        return self.submit_hashes(
            ctx,
            result,
            name,
            schemes,
            self._finish_sign_in,
            name=sensitive(name),
            to_rehash=sensitive(to_rehash),
            switch=switch,
        )

    @part.internal("proved")
    def _finish_sign_in(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str = "",
        to_rehash: str = "",
        switch: bool = False,
    ) -> Reply:
        player, generation = verified_player(result)
        # Only now, so that the refusal costs as much as a sign-in, and a typo abandons nothing.
        is_leaving = player != me.named
        if is_leaving and not switch and may_lose_progress(ctx, me, self._records.find(ctx, me.named)):
            raise progress_refusal()
        if not to_rehash:
            return self._request_admission(ctx, me, player, name, generation)
        return ctx.background(
            self._hash,
            then=self._submit_upgrade,
            name=name,
            passwords=[to_rehash],
            schemes=[new_scheme()],
            player=player,
            generation=generation,
        )

    @part.internal("rehashed")
    def _submit_upgrade(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str,
        schemes: list[str],
        player: str,
        generation: int,
    ) -> Reply:
        if not result.ok:  # the queue is full; the next sign-in upgrades the hash
            return self._request_admission(ctx, me, player, name, generation)
        return ctx.call(
            self._credentials.account(ctx, name),
            self._credentials.upgrade_hash,
            then=self._finish_upgrade,
            name=name,
            player=player,
            generation=generation,
            proof=sensitive(value_of(result)[0]),
            scheme=sensitive(schemes[0]),
        )

    @part.internal("upgraded")
    def _finish_upgrade(
        self, ctx: Context, me: Object, result: Result, name: str, player: str, generation: int
    ) -> Reply:
        return self._request_admission(ctx, me, player, name, generation)

    def _request_admission(
        self, ctx: Context, me: Object, player: str, name: str, generation: int | None
    ) -> Reply:
        target = ctx.objects.user(player)
        options = self._departures.call_options(ctx, me)
        return ctx.call(
            target,
            self._records.admit,
            browser=calling_device(ctx),
            name=name,
            generation=generation,
            **options,
        )

    # --- changing the password ---

    @part.method("change", rate_hz=0.5)
    def _change(
        self, ctx: Context, me: Object, old: str, new: str, keep: IdentityIds | None = None
    ) -> Reply[PasswordChange]:
        """Change the password, sign out other devices, and unlink identities not used on this one."""
        calling_device(ctx)
        record = self._records.registered(ctx, me)
        check_password(new, record.name)
        return self.hash_passwords(ctx, record.name, [old, new], self._submit_change, keep=keep or [])

    @part.internal("replace")
    def _submit_change(
        self, ctx: Context, me: Object, result: Result, name: str, schemes: list[str], keep: list[str]
    ) -> Reply:
        # The device is passed on, because the others must be signed out even if this session ends meanwhile.
        device = calling_device(ctx)
        return self.submit_hashes(
            ctx, result, name, schemes, self._finish_change, name=name, browser=device, keep=keep
        )

    @part.internal("replaced")
    def _finish_change(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        name: str = "",
        browser: str = "",
        keep: list[str] | None = None,
    ) -> PasswordChange:
        player, generation = verified_player(result)
        device = browser or calling_device(ctx)
        record = self._records.require_password(ctx, me, player, name, generation)
        record.generation = generation or record.generation
        record.password_was_reset = False
        # A thief may have linked an identity, so only those stay that the player lists or has used here.
        trusted = set(keep or ())
        for link_id, link in record.links.items():
            if has_device(link["devices"], device):
                trusted.add(link_id)
        remaining = [identity for identity in record.identities if identity_id(identity) in trusted]
        unlinked = self._records.sign_out(ctx, me, except_device=device, keep=remaining)
        others = self._records.on_new_password(ctx, record, device, EMAIL in trusted)
        return {"unlinked": [*map(provider_of, unlinked), *others]}


def verified_player(result: Result) -> tuple[str, int | None]:
    """Return the player whose password was right, and the password's generation; or raise the refusal."""
    answer = {} if result.error == "not_found" else value_of(result)
    if answer.get("is_stale"):
        raise ClientError(
            "unavailable", "the password was updated during this request: try again", retry_after_ms=1000
        )
    raise_if_wrong(answer, "player", WRONG_CREDENTIALS)
    return answer["player"], answer.get("generation")


def value_of(result: Result) -> Any:
    """Return the value of a result, or raise its error."""
    if (failure := result.failure()) is not None:
        raise failure
    return result.value
