"""Logins with signed tokens: JWTs (RFC 7519), checked by joserfc.

`exp` is required. Provider `hmac` accepts HS256 only. Header fields that a gateway does not know are ignored,
except `crit`, which forbids that.

This module is imported only if one of these providers is configured, because joserfc is slow to import.
"""

from __future__ import annotations

import json
import re
from base64 import urlsafe_b64decode
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from joserfc import jws
from joserfc.errors import ClaimError, ExpiredTokenError, MissingClaimError
from joserfc.jwt import ClaimsOption, JWTClaimsRegistry
from joserfc.registry import HeaderParameter

from connserver.auth.identity import UserIdentity, user_name
from connserver.auth.jwks import FetchedKeys
from connserver.auth.keys import PARSE_ERRORS, FileKeys, Key, KeySource
from connserver.config import AuthConfig
from connserver.config.schema import ANY_AUDIENCE
from connserver.errors import ClientError
from connserver.limits import BOT_ROLE, GUEST_ROLE, LARGEST_INTEGER, SESSION_ROLES
from connserver.protocol.model import Message, is_name
from connserver.protocol.names import name_forms

MAX_HEADER_BYTES: Final = 8_192
"""Longest header of a token, encoded: some have the certificates of the key."""

MAX_SIGNATURE_BYTES: Final = 2_048
"""Longest signature, encoded: that of an RSA key with 12,288 bits."""

MAX_QUOTED_CHARS: Final = 200
"""Longest value of a claim in an error message."""

_PLUGIN_CLAIMS: Final = {"name": 256, "picture": 2_048}
"""The claims passed to plugins, with their maximum lengths; see OpenID Connect Core, 5.1."""

_TOKEN_PADDING: Final = "\ufeff\"' \t\r\n"
"""Characters that can surround a token read from a file, and never occur in one."""


class _Registry(jws.JWSRegistry):
    """Accepts all header fields: those that matter are checked by `Tokens`."""

    max_header_length = MAX_HEADER_BYTES
    max_signature_length = MAX_SIGNATURE_BYTES

    def __init__(self, algorithms: tuple[str, ...]) -> None:
        super().__init__(algorithms=algorithms, strict_check_header=False)
        self.header_registry = {"alg": HeaderParameter("Algorithm", "str", required=True)}


class Tokens:
    """Accepts signed tokens."""

    __slots__ = ("_config", "_expected", "_keys", "_registry", "implicit")

    def __init__(self, config: AuthConfig, algorithms: tuple[str, ...], keys: KeySource) -> None:
        self.implicit = False
        self._config = config
        self._keys = keys
        self._registry = _Registry(algorithms)
        audience = "" if config.jwt_audience == ANY_AUDIENCE else config.jwt_audience
        expected = {"iss": config.jwt_issuer, "aud": audience}
        self._expected = {claim: value for claim, value in expected.items() if value}

    @property
    def problem(self) -> str:
        """See Authenticator."""
        return self._keys.problem

    def refresh(self, wall: float) -> None:
        """See Authenticator."""
        self._keys.refresh(wall)

    def wait(self) -> None:
        """Block until the fetch for which `identify` raised Undecided has finished."""
        self._keys.wait()

    def identify(self, message: Message, wall: float) -> UserIdentity:
        """The user of a valid `token`. A `user` beside it must be the same."""
        token = message.get("token")
        if type(token) is not str or not token:
            raise ClientError("unauthorized", "login: missing field `token`")
        try:
            claims = self._claims(token.strip(_TOKEN_PADDING).removeprefix("Bearer "), wall)
        except PARSE_ERRORS as error:
            # joserfc's `error` names what is wrong with the form, never the key or the token
            reason = getattr(error, "error", "") or "unreadable"
            raise _refused(f"it is not a signed JWT ({reason})") from None
        self._check(claims, wall)
        user = self._user_of(claims)
        if message.get("user") not in (None, ""):
            claimed_user = user_name(message["user"], "unauthorized")
            # The two may be different Unicode spellings of one name.
            if name_forms(claimed_user)[-1] != name_forms(user)[-1]:
                raise ClientError("unauthorized", "login: `user` is not the user of the token; omit `user`")
        roles_until = None
        if self._config.jwt_roles_expire:
            roles_until = float(min(claims["exp"], LARGEST_INTEGER) + self._config.jwt_leeway_s)
        plugin_claims = {
            name: claims[name]
            for name, max_chars in _PLUGIN_CLAIMS.items()
            if _is_text(claims.get(name), max_chars)
        }
        return UserIdentity(user, self._roles_of(claims), roles_until, claims=plugin_claims)

    def _user_of(self, claims: Mapping[str, Any]) -> str:
        user_claim = self._config.jwt_user_claim
        subject = claim(claims, user_claim)
        if subject is None or subject == "":
            raise _refused(f"it has no `{user_claim}`, which is the user's name")
        try:
            return user_name(subject, "unauthorized")
        except ClientError as error:
            raise _refused(f"`{user_claim}` is {_quote(subject)}, and {error.reason}") from None

    def _roles_of(self, claims: Mapping[str, Any]) -> tuple[str, ...]:
        roles = parse_roles(claim(claims, self._config.jwt_roles_claim))
        # A provider's roles can collide with these names, which have a special meaning here.
        reserved = (GUEST_ROLE, BOT_ROLE) if self._config.provider == "jwt" else (BOT_ROLE,)
        return tuple(role for role in roles if role not in reserved)

    def _claims(self, token: str, wall: float) -> dict[str, Any]:
        """The claims of a token that one of the keys has signed."""
        signed = jws.extract_compact(token.encode(), registry=self._registry)
        header = signed.headers()
        if "crit" in header:
            raise _refused(f"its header requires extensions: `crit` is {_quote(header['crit'])}")
        algorithm = header["alg"]
        kid = header.get("kid")
        allowed = self._registry.allowed or ()
        if algorithm not in allowed:
            raise _refused(f"it is signed with {_quote(algorithm)}, and {' and '.join(allowed)} are accepted")
        key_id = kid if isinstance(kid, str) else None
        keys = self._keys.find(algorithm, key_id)

        def has_signed(key: Key) -> bool:
            return jws.validate_compact(signed, key, registry=self._registry)

        if not any(map(has_signed, keys)):
            # The provider may have a new key. While that is being fetched, this raises `Undecided`.
            self._keys.renew(algorithm, key_id, has_signed, wall)
            if not keys:
                raise _refused(f"its key (`kid` is {_quote(kid)}) is not among the keys for {algorithm}")
            raise _refused(
                "its signature is invalid: it was signed with a different key, or the token was modified"
            )
        claims = json.loads(signed.payload)
        if not isinstance(claims, dict):
            raise ValueError
        return claims

    def _check(self, claims: Mapping[str, Any], wall: float) -> None:
        """Check when and for whom the token is valid. Other claims can be anything."""
        if any(str(claims.get(name)).lower() == "refresh" for name in ("token_type", "typ", "type")):
            # It has the same signature, but lives longer, and only its issuer knows whether it is revoked.
            raise _refused("it is a refresh token; send the access token")
        if self._config.jwt_audience is None and claims.get("aud"):  # RFC 7519, 4.1.3
            raise _refused(f"`aud` is {_quote(claims['aud'])}; if that is this game, set it as jwt_audience")
        options: dict[str, ClaimsOption] = {
            name: {"essential": True, "value": value} for name, value in self._expected.items()
        }
        registry = JWTClaimsRegistry(
            now=int(wall), leeway=self._config.jwt_leeway_s, exp={"essential": True}, **options
        )
        try:
            registry.validate({name: claims[name] for name in ("exp", "nbf", *options) if name in claims})
        except ClaimError as error:
            raise _refused(self._describe_claim_error(error, claims, int(wall))) from None

    def _describe_claim_error(self, error: ClaimError, claims: Mapping[str, Any], now: int) -> str:
        name = error.claim
        value = claims.get(error.claim)
        if isinstance(error, MissingClaimError):
            return f"it has no `{name.replace(',', '` and no `')}`"
        if isinstance(error, ExpiredTokenError):
            return f"it has expired: `exp` was {now - int(claims['exp'])} s ago"
        if name in self._expected:
            return f"`{name}` is {_quote(value)}, expected {_quote(self._expected[name])}"
        if isinstance(value, (int, float)) and name == "nbf":
            return f"`{name}` is {_quote(value)}, which is {value - now:.0f} s from now; compare the clocks"
        return f"`{name}` is {_quote(value)}, expected seconds since 1970"


def tokens(config: AuthConfig, folder: Path | None = None) -> Tokens:
    """The login provider `hmac` or `jwt`; ConfigError if its key cannot be used.

    `folder`: where the gateways of this host share keys that they have fetched.
    """
    algorithms = _algorithms(config)
    if config.provider == "jwt" and config.jwks:
        return Tokens(config, algorithms, FetchedKeys(config.jwks, folder))
    return Tokens(config, algorithms, FileKeys(config, algorithms))


def secret_exposure(config: AuthConfig, *, uid: int, gid: int) -> str:
    """Say so if others than the cluster's account can read a shared `secret_file`, or return ""."""
    return FileKeys(config, _algorithms(config)).exposure(owner=uid, trusted_group=gid)


def _algorithms(config: AuthConfig) -> tuple[str, ...]:
    return ("HS256",) if config.provider == "hmac" else config.jwt_algorithms


def unverified_claim(token: str, name: str) -> list[str]:
    """The strings in a claim such as `iss` or `aud`, without checking the signature; [] if unreadable."""
    try:
        value = json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))[name]
    except ValueError, LookupError, TypeError, RecursionError:
        return []
    items = value if isinstance(value, list) else [value]
    return [item for item in items if isinstance(item, str)]


def claim(claims: Mapping[str, Any], name: str) -> Any:
    """Return a claim's value. A name such as `realm_access.roles` is a path, unless a claim has that name."""
    if name in claims:
        return claims[name]
    value: Any = claims
    for part in name.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def parse_roles(value: object) -> tuple[str, ...]:
    """Extract the roles from a claim: a list, a delimited string, or a map with the roles as keys.

    Other values are ignored, because providers have roles that mean nothing here.
    """
    if isinstance(value, str):
        value = re.split(r"[\s,]+", value)
    elif isinstance(value, dict):
        value = [name for name, enabled in value.items() if enabled]
    names = value if isinstance(value, list) else []
    roles = dict.fromkeys(name for name in names if type(name) is str and is_name(name))
    return tuple(roles)[:SESSION_ROLES]


def _is_text(value: object, max_chars: int) -> bool:
    return isinstance(value, str) and 0 < len(value) <= max_chars and value.isprintable()


def _quote(value: object) -> str:
    """A value of a token as JSON, in printable ASCII."""
    text = json.dumps(value)
    return text if len(text) <= MAX_QUOTED_CHARS else text[:MAX_QUOTED_CHARS] + "…"


def _refused(reason: str) -> ClientError:
    return ClientError("unauthorized", f"login: the token was not accepted: {reason}")
