"""Authenticates operators: a single-use login token is exchanged for a *pass*, which identifies a session.

Both are JWTs, signed with a key that only the cluster's account can read, so passes survive a restart of the
console. To keep tokens single-use, the console remembers the used ones, and rejects those issued before it
started.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from threading import Lock
from typing import Any, Final

from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import OctKey

from connserver.admin.roles import Operator
from connserver.errors import ClusterError

TOKEN_LIFETIME_S: Final = 600
PASS_LIFETIME_S: Final = 12 * 3_600
ALGORITHM: Final = "HS256"
REMEDY: Final = "run `cs-cluster console` to get a new login URL"


class LoginNeeded(ClusterError):
    """The token or pass is invalid or has expired. The message says how to log in again."""


class Access:
    """Issues and verifies tokens and passes. `clock` returns the Unix time."""

    def __init__(self, key: str, clock: Callable[[], float] = time.time) -> None:
        self._key = OctKey.import_key(key.encode())
        self._clock = clock
        self._started_at = time.monotonic()
        self._used: dict[str, float] = {}
        """The expiry time of each used token, by its id."""
        self._lock = Lock()

    def token(self, operator: Operator) -> str:
        """Issue a single-use login token."""
        return self._sign(operator, "token", TOKEN_LIFETIME_S)

    def log_in(self, token: str) -> tuple[Operator, str]:
        """Redeem a token, and return its operator and a pass. Raises LoginNeeded."""
        claims = self._claims(token, "token")
        with self._lock:
            now = self._clock()
            self._used = {name: expires_at for name, expires_at in self._used.items() if expires_at > now}
            token_age_s = now - claims["iat"]
            uptime_s = time.monotonic() - self._started_at
            # A restart forgets the used tokens, so any token from before it may have been used.
            predates_start = token_age_s > uptime_s
            if predates_start or claims["jti"] in self._used:
                raise LoginNeeded(f"this login URL has already been used: {REMEDY}")
            self._used[claims["jti"]] = claims["exp"]
        operator = Operator(claims["sub"], claims["role"])
        return operator, self._sign(operator, "pass", PASS_LIFETIME_S)

    def operator_of(self, session_pass: str) -> Operator:
        """Return the operator that a pass identifies. Raises LoginNeeded."""
        claims = self._claims(session_pass, "pass")
        return Operator(claims["sub"], claims["role"])

    def _sign(self, operator: Operator, use: str, valid_s: int) -> str:
        now = self._clock()
        claims = {"sub": operator.name, "role": operator.role, "use": use, "iat": now, "exp": now + valid_s}
        return jwt.encode({"alg": ALGORITHM}, {**claims, "jti": secrets.token_hex(8)}, self._key)

    def _claims(self, text: str, use: str) -> dict[str, Any]:
        try:
            claims = jwt.decode(text, self._key, algorithms=[ALGORITHM]).claims
        except JoseError, ValueError:
            raise LoginNeeded(f"you are not logged in: {REMEDY}") from None
        if claims["use"] != use:  # or a used token would work as a pass, and a pass could renew itself
            raise LoginNeeded(f"you are not logged in: {REMEDY}")
        if claims["exp"] <= self._clock():
            raise LoginNeeded(f"your {'login URL' if use == 'token' else 'session'} has expired: {REMEDY}")
        return claims
