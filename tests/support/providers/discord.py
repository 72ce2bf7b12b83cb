"""Discord's OAuth2 endpoints. Its documentation omits the token endpoint's errors, which follow RFC 6749."""

from __future__ import annotations

import secrets
from typing import Any

from tests.support.providers.server import ProviderServer, Reply, Request

CLIENT_ID, CLIENT_SECRET = "1234567890", "discord-client-secret"


class DiscordServer(ProviderServer):
    rate_limited = Reply(
        {"message": "You are being rate limited.", "retry_after": 64.57, "global": False},
        429,
        {"Retry-After": "65", "X-RateLimit-Remaining": "0", "X-RateLimit-Scope": "user"},
    )

    def __init__(self) -> None:
        super().__init__()
        self._codes: dict[tuple[str, str, str | None, str | None], dict[str, Any]] = {}
        self._tokens: dict[str, dict[str, Any]] = {}

    def authorize(
        self,
        user: str,
        *,
        client_id: str = CLIENT_ID,
        scope: str = "identify",
        redirect_uri: str | None = None,
        code_verifier: str | None = None,
    ) -> str:
        """Return the single-use code that a user's consent produces."""
        grant = {
            "application": {"id": client_id},
            "scopes": scope.split(),
            "expires": "2100-01-01T00:00:00+00:00",
        }
        if "identify" in scope.split():
            grant["user"] = {"id": user, "username": "player"}
        code = secrets.token_hex(15)
        with self.lock:
            self._codes[code, client_id, redirect_uri, code_verifier] = grant
        return code

    def answer(self, request: Request) -> Reply:
        if not request.headers.get("User-Agent", "").startswith("DiscordBot ("):
            return Reply(b"error code: 1010", 403)
        if (request.method, request.path) == ("POST", "/oauth2/token"):
            return self._redeem(request.form)
        if (request.method, request.path) == ("GET", "/oauth2/@me"):
            grant = self._tokens.get(request.headers.get("Authorization", ""))
            return Reply(grant) if grant else Reply({"message": "401: Unauthorized", "code": 0}, 401)
        return Reply({"message": "404: Not Found", "code": 0}, 404)

    def _redeem(self, form: dict[str, str]) -> Reply:
        if form.get("grant_type") != "authorization_code":
            return Reply({"error": "unsupported_grant_type"}, 400)
        if (form.get("client_id"), form.get("client_secret")) != (CLIENT_ID, CLIENT_SECRET):
            return Reply({"error": "invalid_client"}, 401)
        key = form.get("code", ""), CLIENT_ID, form.get("redirect_uri")
        grant = self._codes.pop((*key, form.get("code_verifier")), None)
        grant = grant or self._codes.pop((*key, None), None)  # authorized without a challenge
        if grant is None:
            return Reply({"error": "invalid_grant", "error_description": 'Invalid "code" in request.'}, 400)
        tokens = {"access_token": secrets.token_hex(15), "refresh_token": secrets.token_hex(15)}
        self._tokens[f"Bearer {tokens['access_token']}"] = grant
        return Reply(
            {**tokens, "token_type": "Bearer", "expires_in": 604_800, "scope": " ".join(grant["scopes"])}
        )
