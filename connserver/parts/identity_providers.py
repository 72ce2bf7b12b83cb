"""`IdentityProvider`: lets players of `Accounts` log in with Google, Apple, Auth0 and the like."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from threading import Lock
from typing import TYPE_CHECKING

from connserver import ClientError, Refused

if TYPE_CHECKING:
    from connserver.login_tokens.tokens import Tokens


@dataclass(frozen=True, slots=True)
class IdentityProvider:
    """An OpenID Connect provider whose ID tokens `Accounts` accepts.

    * `issuer`, `audience`: the required values of the token's `iss` and `aud` claims.
    * `jwks`: the URL of the provider's signing keys.

    The provider's `/.well-known/openid-configuration` document lists both the issuer and the JWKS URL.

    Example:

        google = IdentityProvider(
            issuer="https://accounts.google.com",
            audience="1234.apps.googleusercontent.com",
            jwks="https://www.googleapis.com/oauth2/v3/certs",
        )
        Accounts(plugin, "account", providers=[google])
    """

    issuer: str
    audience: str
    jwks: str
    _tokens: list[Tokens] = field(default_factory=list, repr=False, compare=False)
    _lock: Lock = field(default_factory=Lock, repr=False, compare=False)

    def __post_init__(self) -> None:
        from connserver.config.schema import JWKS  # slow to import, as those below

        if not self.issuer or not self.audience:
            raise ValueError("identity provider: `issuer` and `audience` must not be empty")
        if "://" not in self.jwks or not JWKS.accepts(self.jwks):
            raise ValueError(
                f"identity provider {self.issuer}: `jwks` must be an https address, not {self.jwks!r}"
            )

    def subject(self, token: str) -> str:
        """Verify a token and return the user's ID at the provider.

        Raises `ClientError` with the error `unauthorized` if the token is rejected. The call can block for a
        few seconds while it fetches the signing keys.
        """
        from connserver.config import AuthConfig
        from connserver.login_tokens.identity import Undecided
        from connserver.login_tokens.tokens import tokens

        with self._lock:
            if not self._tokens:
                rules = AuthConfig(
                    provider="jwt",
                    jwks=self.jwks,
                    jwt_algorithms=("RS256", "ES256"),
                    jwt_issuer=self.issuer,
                    jwt_audience=self.audience,
                )
                self._tokens.append(tokens(rules))
            while True:
                try:
                    return self._tokens[0].identify({"token": token}, time.time()).user
                except Undecided:
                    self._tokens[0].wait()


def identity_in(token: str, providers: tuple[IdentityProvider, ...]) -> str:
    """Whom a token of one of these providers is for: the issuer and its id for the user."""
    from connserver.login_tokens.tokens import issuer_of

    issuer = issuer_of(token)
    found = next((one for one in providers if one.issuer == issuer), None)
    if found is None:
        known = ", ".join(one.issuer for one in providers) or "none"
        raise Refused("bad_token", f"the token is of issuer {issuer!r}; accepted are those of {known}")
    try:
        return f"{issuer} {found.subject(token)}"
    except ClientError as error:
        if error.error != "unauthorized":
            raise
        raise Refused("bad_token", error.reason) from None
