"""Signs login tokens with the shared secret of a cluster's gateways."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any, Final

lazy from joserfc import jwt
lazy from joserfc.jwk import OctKey

from connserver.client.keeping import new_key
from connserver.errors import ClusterError
from connserver.limits import GUEST_ROLE
lazy from connserver.config import AuthConfig

GUEST_TOKEN_LIFETIME_S: Final = 3_600


def sign_tokens(auth: AuthConfig, users: Sequence[str], valid_s: int, roles: Sequence[str] = ()) -> list[str]:
    """Return a login token for each user.

    Raises ClusterError if the cluster does not use `hmac`, or if its secret cannot be read.
    """
    if auth.provider != "hmac" or auth.secret_file is None:
        hint = "; `cs-cluster user key` creates an API key for a program" if auth.provider == "plugin" else ""
        raise ClusterError(
            f"cs-cluster can sign tokens only with [auth] provider = 'hmac', and here it is {auth.provider!r}"
            f"{hint}"
        )
    try:
        key = OctKey.import_key(auth.secret_file.read_bytes().strip())
    except OSError as error:
        raise ClusterError(f"{auth.secret_file} cannot be read: {error.strerror}") from None
    claims: dict[str, Any] = {"exp": int(time.time()) + valid_s, "roles": [*roles]}
    claims |= {"iss": auth.jwt_issuer} if auth.jwt_issuer else {}
    claims |= {"aud": auth.jwt_audience} if auth.jwt_audience else {}
    return [jwt.encode({"alg": "HS256"}, {**claims, "sub": user}, key) for user in users]


def guest_tokens(auth: AuthConfig, users: Sequence[str]) -> list[str | None]:
    """Return login tokens for the clients that a command runs; None for each if no token is needed.

    The users are guests, so their objects are deleted with their sessions. If a plugin checks logins, each
    token is a new player's key, which `connserver.parts.Accounts` accepts and later expires.
    """
    if auth.provider == "anonymous":
        return [None] * len(users)
    if auth.provider == "plugin":
        return [new_key() for _ in users]
    if auth.provider != "hmac":
        raise ClusterError(
            f"cs-cluster cannot log in its clients with [auth] provider = {auth.provider!r}; it can with "
            "'anonymous', with 'hmac' if it can read the secret, and with 'plugin' if the game has `Accounts`"
        )
    return [*sign_tokens(auth, users, GUEST_TOKEN_LIFETIME_S, [GUEST_ROLE])]
