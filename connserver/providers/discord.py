"""Signing in with Discord, in an Activity, with the Social SDK or after an OAuth2 redirect.

Invariant: Discord never receives an access token that a client has sent. It could be another application's,
and Discord blocks servers that present many invalid ones. Instead, `exchange` signs the user's ID.
"""

from __future__ import annotations

import hmac
import re
import time
from typing import Any, Final

from connserver import Refused, __version__, secret
from connserver.parts.identity_providers import SignInProvider
from connserver.plugin.providers import ProviderError, ProviderUnavailable
from connserver.providers.http import TIMEOUT_S, HttpService, Response
from connserver.util.deadlines import remaining_s
from connserver.util.text_file import unquoted

URL: Final = "https://discord.com/api/v10"
TOKEN_LIFETIME_S: Final = 600
UNKNOWN_APPLICATION: Final = 10002
_HEADERS: Final = {"User-Agent": f"DiscordBot (ConnServer, {__version__})"}  # Discord may block others


class DiscordSignIn(SignInProvider):
    """Signs players in with Discord, under the name `discord`. See [Sign-in providers](sign-in.md#discord).

    * `client_id`: the application's ID.
    * `key_secret`: names the secret with the application's client secret.
    * `url`, `timeout_s`: for tests with a local server.
    """

    name = "discord"

    def __init__(
        self,
        client_id: str | int,
        *,
        key_secret: str = "DISCORD_SECRET",
        url: str = URL,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._client_id = unquoted(str(client_id))
        if not re.fullmatch(r"[0-9]{1,20}", self._client_id):
            raise ValueError("DiscordSignIn: `client_id` must be the number on the application's OAuth2 page")
        self.secrets = (key_secret,)
        self._key_secret = key_secret
        self._url = url.rstrip("/")
        self._http = HttpService("Discord", timeout_s)

    def development_settings(self) -> list[str]:
        """Report a `url` that is not Discord's."""
        return [] if self._url == URL else ["`url` is not Discord's API; remove that option"]

    def exchange(self, code: str, redirect_uri: str, code_verifier: str = "") -> dict[str, str]:
        """Return a `token` that is valid for ten minutes, and the `access_token` for Discord's SDK."""
        access_token = self._redeem(code, redirect_uri, code_verifier)
        claim = f"{self._user_id(access_token)}.{int(time.time()) + TOKEN_LIFETIME_S}"
        return {"token": self._signed(claim), "access_token": access_token}

    def subject(self, token: str) -> str:
        """Return the Discord user ID in a `token` from `exchange`, without contacting Discord."""
        claim = token.rpartition(".")[0]
        if not token.isascii() or not hmac.compare_digest(token, self._signed(claim)):
            raise Refused("bad_token", "the token is invalid; send the `token` that `exchange` has returned")
        user_id, _, expires_at = claim.rpartition(".")
        # the system clock, because another node may have signed it
        if not remaining_s(int(expires_at), time.time(), TOKEN_LIFETIME_S):
            raise Refused("bad_token", "the token has expired; authorize with Discord again")
        return user_id

    def _secret(self) -> str:
        return unquoted(secret(self._key_secret))

    def _signed(self, claim: str) -> str:
        message = f"connserver sign-in {self._client_id} {claim}".encode()
        return f"{claim}.{hmac.digest(self._secret().encode(), message, 'sha256').hex()}"

    def _redeem(self, code: str, redirect_uri: str, code_verifier: str) -> str:
        form = {
            "client_id": self._client_id,
            "client_secret": self._secret(),
            "grant_type": "authorization_code",
            "code": code,
        }
        optional = {"redirect_uri": redirect_uri, "code_verifier": code_verifier}
        form |= {name: value for name, value in optional.items() if value}
        response = self._http.request(
            "POST", f"{self._url}/oauth2/token", data=form, headers=_HEADERS, is_per_user=_has_too_many_tokens
        )
        if _has_too_many_tokens(response):
            raise ProviderUnavailable("Discord", "is limiting this player's authorizations", 60)
        is_unauthorized = response.status_code == 401
        body = {} if is_unauthorized else self._http.json(response)
        if is_unauthorized or _rejects_client(body):
            raise ProviderError(
                f"Discord has rejected the ID or the secret of application {self._client_id}; check "
                f"`client_id`, and run `cs-cluster secret set {self._key_secret}`"
            )
        if response.status_code == 400:
            reason = "Discord has rejected the code, `redirect_uri` or `code_verifier`; authorize again"
            raise Refused("bad_token", reason)
        access_token = body.get("access_token")
        if not isinstance(access_token, str):
            raise ProviderUnavailable("Discord", f"has sent no access token (HTTP {response.status_code})")
        return access_token

    def _user_id(self, access_token: str) -> str:
        headers = {**_HEADERS, "Authorization": f"Bearer {access_token}"}
        response = self._http.request(
            "GET", f"{self._url}/oauth2/@me", headers=headers, is_per_user=_is_per_user
        )
        match self._http.json(response):
            case {"application": {"id": self._client_id}, "user": {"id": str(user_id)}}:
                return user_id
            case {"application": {}}:
                raise Refused("bad_token", "authorize this game's application with the scope `identify`")
        raise ProviderUnavailable("Discord", f"has not identified the user (HTTP {response.status_code})")


def _rejects_client(body: dict[str, Any]) -> bool:
    """Whether the token endpoint objects to the application, in OAuth2's format or in Discord's own."""
    match body:
        case {"error": "invalid_client" | "unauthorized_client"}:
            return True
        case {"client_id": list()} | {"errors": {"client_id": _}}:
            return True
    return body.get("code") == UNKNOWN_APPLICATION


def _has_too_many_tokens(response: Response) -> bool:
    """Whether a user has authorized too often. Discord documents neither this limit nor its status."""
    return not response.ok and b"too many tokens" in response.content


def _is_per_user(response: Response) -> bool:
    """Whether a request with a bearer token has hit its user's limit.

    This does not apply to the token endpoint, whose "user" is the application.
    """
    is_global = response.headers.get("X-RateLimit-Global", "").lower() == "true"
    return response.headers.get("X-RateLimit-Scope") == "user" and not is_global
