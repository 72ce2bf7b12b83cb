"""Signing in with an identity provider, and linking and unlinking identities."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Final

from connserver import Bounds, Context, Object, Plugin, Refused, Reply, Result
from connserver.parts import part
from connserver.parts.accounts.kinds import identity_id
from connserver.parts.accounts.progress import may_lose_progress
from connserver.parts.accounts.records import AccountSignIn, Records, calling_device, credential_revoked
from connserver.parts.accounts.verifiers import CodeExchange, Verifier, verifier_named
from connserver.parts.identity_providers import IdentityProvider, SignInProvider, identity_names, issuers_of
from connserver.parts.part import Part

MAX_IDENTITIES: Final = 16
MAX_TOKEN_CHARS: Final = 16_384


def provider_of(identity: str) -> str:
    """Return the issuer in the name of an identity."""
    return identity.partition(" ")[0]


class Identities(Part):
    """Links identities to players. An identity belongs to its first player until that player unlinks it."""

    def __init__(
        self,
        plugin: Plugin,
        name: str,
        records: Records,
        providers: Iterable[IdentityProvider | SignInProvider],
    ) -> None:
        self._records = records
        providers = tuple(providers)
        self._providers = [provider for provider in providers if not isinstance(provider, SignInProvider)]
        self._verifiers: dict[str, Verifier] = {}
        for provider in providers:
            if isinstance(provider, SignInProvider):
                if provider.name in (*self._verifiers, *issuers_of(self._providers)):
                    raise ValueError(f"accounts {name}: two providers are named {provider.name}; rename one")
                self._verifiers[provider.name] = Verifier(plugin, name, provider)
        if self._verifiers:
            records.marks_new_guests = True
            CodeExchange(plugin, name, self._verifiers)
        super().__init__(plugin, name)

    def subject(self, ctx: Context, me: Object, provider: str) -> str:
        """See `Accounts.subject`."""
        record = self._records.find(ctx, me.named)
        linked = reversed(record.identities if record is not None else [])
        return next((name.partition(" ")[2] for name in linked if provider_of(name) == provider), "")

    @part.method("connect", rate_hz=lambda self: 2 if self._verifiers else 0.5)  # `switch` is a second call
    def _connect(
        self, ctx: Context, me: Object, token: str, provider: str = "", switch: bool = False
    ) -> Reply[AccountSignIn]:
        """Sign in with a provider's token, or link a new identity. Reconnect as the returned `user`."""
        calling_device(ctx)
        if len(token) > MAX_TOKEN_CHARS:
            raise Refused("bad_token", f"a token can have at most {MAX_TOKEN_CHARS} characters")
        if provider or (self._verifiers and not self._providers):
            verifier = verifier_named(self._verifiers, provider)
            return ctx.background(verifier.identify, then=self._start_claim, token=token, switch=switch)
        return ctx.background(self._identify, then=self._start_claim, token=token)

    @part.background("identify", queue="identities", threads=4)
    def _identify(self, token: str) -> list[str]:
        return identity_names(token, self._providers)

    @part.internal("identified")
    def _start_claim(self, ctx: Context, me: Object, result: Result, switch: bool = True) -> Reply | Result:
        if not result.ok:
            return result
        names: Any = result.value
        # `calling_device` refuses a session that has ended meanwhile, with a sign-out or deletion
        return self._claim(ctx, me, names, calling_device(ctx), switch)

    def _claim(self, ctx: Context, me: Object, names: list[str], device: str, switch: bool) -> Reply:
        """Look up the identity under the first of its `names`. If no other name is left, create it if
        necessary.
        """
        identity, *remaining = names
        named = self._records.identity(ctx, identity)
        if not remaining:
            record, provider = self._records.ensure(ctx, me), provider_of(identity)
            others = {*record.identities, *record.linking} - {identity}
            if provider in self._verifiers and provider in map(provider_of, others):
                # Typically a second person on this computer, who would gain the first one's account.
                reason = f"this player is linked to another {provider} user; start as a new guest"
                raise Refused("already_linked", reason)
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
        switch: bool = True,
    ) -> Reply[AccountSignIn] | Result | AccountSignIn:
        """Link the claimed identity, or sign the device in to its owner's account.

        Errors are returned, because raising them would roll back the removal of the pending claim.
        """
        if remaining and result.error == "not_found":
            return self._claim(ctx, me, remaining, calling_device(ctx), switch)
        device, record = device or calling_device(ctx), self._records.ensure(ctx, me)
        is_claimed = remaining is None  # by the previous release, which does not record claims
        if not remaining and identity in record.linking:
            record.linking.remove(identity)
            is_claimed = True
        if not result.ok or result["result"] != me.named:
            if result.ok and not switch and may_lose_progress(ctx, me, record):
                reason = (
                    f"this {provider_of(identity)} user has another player; to leave the guest's progress "
                    "behind, ask the player, then send `switch: true`"
                )
                result = Result.of(None, Refused("has_progress", reason))
            self._records.drop_if_empty(ctx, record)
            if not result.ok:
                return result
            return ctx.call(
                ctx.objects.user(result["result"]), self._records.admit, browser=device, identity=identity
            )
        if identity not in record.identities:
            if not is_claimed:  # a sign-out or deletion has released it meanwhile
                if identity not in record.linking:  # that release may have overtaken the claim
                    self._records.request_release(ctx, self._records.identity(ctx, identity), me.named)
                self._records.drop_if_empty(ctx, record)
                return Result.of(None, credential_revoked())
            if len(record.identities) >= MAX_IDENTITIES:
                self._records.request_release(ctx, self._records.identity(ctx, identity), me.named)
                record.linking = [other for other in record.linking if other != identity]
                reason = f"an account can have {MAX_IDENTITIES} identities: unlink one first"
                return Result.of(None, Refused("too_many", reason))
            record.identities.append(identity)
            self._records.record_link(ctx, record, identity, device, at=ctx.now)
        else:
            self._records.record_link(ctx, record, identity, device)
        return {"user": me.named}

    @part.method("disconnect", rate_hz=0.5)
    def _disconnect(self, ctx: Context, me: Object, identity: Annotated[str, Bounds(max_length=64)]) -> None:
        """Unlink the identity with this `id` from `show`, and sign out all other devices."""
        device, record = calling_device(ctx), self._records.find(ctx, me.named)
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
