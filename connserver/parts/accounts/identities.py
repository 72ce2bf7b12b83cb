"""Signing in with an identity provider, and linking and unlinking identities."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Final

from connserver import Bounds, Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.accounts.departures import Departures
from connserver.parts.accounts.kinds import AccountRecord, identity_id, provider_of
from connserver.parts.accounts.progress import may_lose_progress, progress_refusal
from connserver.parts.accounts.records import AccountSignIn, Records, calling_device, credential_revoked
from connserver.parts.accounts.verifiers import CodeExchange, Verifier, verifier_named
from connserver.parts.identity_providers import IdentityProvider, SignInProvider, identity_names, issuers_of
from connserver.parts.part import Part

MAX_IDENTITIES: Final = 16
MAX_TOKEN_CHARS: Final = 16_384


class Identities(Part):
    """Links identities to players. An identity belongs to its first player until that player unlinks it."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        records: Records,
        departures: Departures,
        providers: Iterable[IdentityProvider | SignInProvider],
    ) -> None:
        self._records = records
        self._departures = departures
        providers = tuple(providers)
        self._providers = [provider for provider in providers if not isinstance(provider, SignInProvider)]
        self._verifiers: dict[str, Verifier] = {}
        for provider in providers:
            if isinstance(provider, SignInProvider):
                if provider.name in (*self._verifiers, *issuers_of(self._providers)):
                    raise ValueError(f"accounts {name}: two providers are named {provider.name}; rename one")
                self._verifiers[provider.name] = Verifier(plugin, name, provider)
        if self._verifiers:
            CodeExchange(plugin, name, self._verifiers)
        super().__init__(plugin, name)

    def subject(self, ctx: Context, me: Object, provider: str) -> str:
        """See `Accounts.subject`."""
        linked = reversed(ctx._read_user(me, self._read_identities)["identities"])
        return next((name.partition(" ")[2] for name in linked if provider_of(name) == provider), "")

    @part.internal("read-identities")
    def _read_identities(self, ctx: Context, me: Object) -> dict[str, list[str]]:
        record = self._records.find(ctx, me.named)
        return {"identities": [] if record is None else list(record.identities)}

    @part.method("connect", rate_hz=2)  # `switch` or `move` is a second call
    def _connect(
        self,
        ctx: Context,
        me: Object,
        token: str,
        provider: str = "",
        switch: bool = False,
        move: bool = False,
    ) -> Reply[AccountSignIn]:
        """Sign in with a provider's token, or link a new identity. Reconnect as the returned `user`."""
        calling_device(ctx)
        if len(token) > MAX_TOKEN_CHARS:
            raise Refused("bad_token", f"a token can have at most {MAX_TOKEN_CHARS} characters")
        must_name_provider = bool(self._verifiers) and not self._providers  # the game accepts no ID tokens
        if provider or must_name_provider:
            verifier = verifier_named(self._verifiers, provider)
            return ctx.background(
                verifier.identify, then=self._start_claim, token=token, switch=switch, move=move
            )
        return ctx.background(self._identify, then=self._start_claim, token=token, switch=switch, move=move)

    @part.background("identify", queue="identities", threads=4)
    def _identify(self, token: str, **for_then: bool) -> list[str]:
        return identity_names(token, self._providers)

    @part.internal("identified")
    def _start_claim(
        self, ctx: Context, me: Object, result: Result, switch: bool = False, move: bool = False
    ) -> Reply | Result:
        if not result.ok:
            return result
        names: Any = result.value
        # `calling_device` refuses a session that has ended meanwhile, with a sign-out or deletion
        return self._claim(ctx, me, names, calling_device(ctx), switch, move)

    def _claim(
        self, ctx: Context, me: Object, names: list[str], device: str, switch: bool, move: bool
    ) -> Reply:
        """Look up the identity under the first of its `names`. Only the last name is created if it is new."""
        identity, *remaining = names
        named = self._records.identity(ctx, identity)
        if not remaining:
            record = self._records.ensure(ctx, me)
            if conflict := self._conflict(record, identity):
                raise conflict
            record.linking.append(identity)
        return ctx.call(
            named.oid if remaining else named,  # a call to a bare ID creates nothing
            self._records.take_identity,
            then=self._finish_claim,
            sent_at=ctx.now,
            player=me.named,
            identity=identity,
            remaining=remaining,
            device=device,
            switch=switch,
            move=move,
        )

    @part.internal("connected")
    def _finish_claim(
        self,
        ctx: Context,
        me: Object,
        result: Result,
        identity: str,
        remaining: list[str] | None = None,
        device: str = "",
        switch: bool = False,
        move: bool = False,
    ) -> Reply[AccountSignIn] | Result | AccountSignIn:
        """Link the claimed identity, or sign the device in to its owner's account.

        Errors are returned, because raising them would roll back the removal of the pending claim.
        """
        if remaining and result.error == "not_found":
            return self._claim(ctx, me, remaining, calling_device(ctx), switch, move)
        device = device or calling_device(ctx)
        record = self._records.ensure(ctx, me)
        is_claimed = remaining is None  # a stored call can lack `remaining`, and then has no claim
        if not remaining and identity in record.linking:
            record.linking.remove(identity)
            is_claimed = True
        if not result.ok:
            self._records.drop_if_empty(ctx, record)
            return result
        owner = result["result"]
        if owner == me.named:
            return self._link(ctx, record, identity, device, is_claimed=is_claimed)
        if move:
            reply = self._move(ctx, me, owner, identity)
        else:
            reply = self._switch(ctx, me, owner, identity, device, is_confirmed=switch)
        self._records.drop_if_empty(ctx, record)
        return reply

    def _link(
        self, ctx: Context, record: AccountRecord, identity: str, device: str, *, is_claimed: bool
    ) -> Result | AccountSignIn:
        """Add an identity that names this player as its owner. `is_claimed`: the claim was still pending."""
        if identity in record.identities:
            self._records.note_token_use(record, identity, device)
            return {"user": record.player}
        if not is_claimed:  # a sign-out or deletion has released it meanwhile
            if identity not in record.linking:  # such a call may have overtaken the claim
                self._records.request_release(ctx, self._records.identity(ctx, identity), record.player)
            self._records.drop_if_empty(ctx, record)
            return Result.of(None, credential_revoked())
        if len(record.identities) >= MAX_IDENTITIES:
            self._records.request_release(ctx, self._records.identity(ctx, identity), record.player)
            record.linking = [other for other in record.linking if other != identity]
            return Result.of(None, _too_many())
        record.identities.append(identity)
        self._records.note_token_use(record, identity, device, at=ctx.now)
        self._records.record_access(ctx, record)
        return {"user": record.player}

    def _conflict(self, record: AccountRecord, identity: str) -> Refused | None:
        """Refuse a second user of a `SignInProvider`, who would gain the first one's account."""
        provider = provider_of(identity)
        if provider not in self._verifiers:
            return None
        others = {*record.identities, *record.linking} - {identity}
        if provider not in map(provider_of, others):
            return None
        reason = f"this player is linked to another {provider} user; start as a new guest"
        return Refused("already_linked", reason)

    def _switch(
        self, ctx: Context, me: Object, owner: str, identity: str, device: str, is_confirmed: bool
    ) -> Reply | Result:
        """Sign the device in to the identity's owner."""
        record = self._records.ensure(ctx, me)
        provider = provider_of(identity)
        if not is_confirmed and may_lose_progress(ctx, me, record):
            return Result.of(None, progress_refusal())
        target = ctx.objects.user(owner)
        arguments: dict[str, Any] = {"browser": device, "identity": identity}
        # Two users of one provider are typically two people at one computer, who each keep their player.
        if provider not in map(provider_of, record.identities):
            arguments |= self._departures.call_options(ctx, me)
            if not is_confirmed:
                return ctx.call(target, self._departures.admit_unless_left, caller=me.named, **arguments)
        return ctx.call(target, self._records.admit, **arguments)

    def _move(self, ctx: Context, me: Object, owner: str, identity: str) -> Reply | Result:
        """Ask the identity's owner to give it up, if the caller can link it."""
        record = self._records.ensure(ctx, me)
        if conflict := self._conflict(record, identity):
            return Result.of(None, conflict)
        if len(record.identities) >= MAX_IDENTITIES:
            return Result.of(None, _too_many())
        target = ctx.objects.user(owner)
        return ctx.call(
            target, self._departures.give_up, then=self._finish_move, identity=identity, caller=me.named
        )

    @part.internal("identity-given-up")
    def _finish_move(self, ctx: Context, me: Object, result: Result, identity: str) -> Reply | Result:
        if result.error not in ("", "not_found"):  # a released identity no longer exists
            return result
        # If another device has linked it meanwhile, `move` keeps this one from switching to that player.
        return self._claim(ctx, me, [identity], calling_device(ctx), switch=False, move=True)

    @part.method("disconnect", rate_hz=0.5)
    def _disconnect(self, ctx: Context, me: Object, identity: Annotated[str, Bounds(max_length=64)]) -> None:
        """Unlink the identity with this `id` from `show`, and sign out all other devices."""
        device = calling_device(ctx)
        record = self._records.find(ctx, me.named)
        linked = record.identities if record is not None else []
        remaining = [other for other in linked if identity_id(other) != identity]
        if record is None or len(remaining) == len(linked):
            raise Refused(
                "not_linked", f"this account has no such identity; {self.name}.show lists their IDs"
            )
        if not remaining and not record.name:
            raise Refused(
                "last_credential", "this identity is the only way to sign in: register a password first"
            )
        self._records.sign_out(ctx, me, except_device=device, keep=remaining)


def _too_many() -> Refused:
    return Refused("too_many", f"an account can have {MAX_IDENTITIES} identities: unlink one first")
