"""The keys that verify login tokens: a shared secret, a public key, or a JWKS (RFC 7517).

Invariant: a key is used only for algorithms of its own kind. A public key is no secret, so a gateway that
accepted it as a shared one would accept tokens that anyone has signed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, Protocol, TypeAlias

from joserfc.errors import JoseError
from joserfc.jwk import ECKey, JWKRegistry, OctKey, OKPKey, RSAKey
from joserfc.jws import JWSRegistry

from connserver import telemetry
from connserver.config import AuthConfig
from connserver.errors import ConfigError, Fault
from connserver.system import is_exposed
from connserver.util.text_file import decode_text, restore_pem, secret_forms, versions

MIN_SECRET_BYTES: Final = 32
"""Shortest HMAC secret: RFC 7518 requires as many bytes as the hash has."""

MAX_KEYS: Final = 100
"""Maximum number of keys read from a JWKS. Providers have two to four."""

MAX_KEYS_PER_TOKEN: Final = 20
"""Keys that are tried with one token: each takes up to half a millisecond."""

Key: TypeAlias = OctKey | RSAKey | ECKey | OKPKey

_READERS: Final[dict[str, Callable[[bytes], Key]]] = {
    "HS": OctKey.import_key,
    "RS": RSAKey.import_key,
    "PS": RSAKey.import_key,
    "ES": ECKey.import_key,
    "Ed": OKPKey.import_key,
}
"""The function that reads a single key, by the first two letters of an algorithm of RFC 7518 or RFC 8037."""

PARSE_ERRORS: Final = (JoseError, ValueError, TypeError, KeyError, AttributeError, RecursionError)
"""The exceptions that joserfc raises for malformed keys and tokens."""

log = telemetry.get_logger(__name__)


class KeySource(Protocol):
    """Provides a gateway's verification keys. `wall` is Unix time in seconds."""

    @property
    def problem(self) -> str:
        """Why the newest keys are not used, in a sentence; or ""."""

    def find(self, algorithm: str, kid: str | None) -> list[Key]:
        """The keys that can have signed a token with this header."""

    def renew(self, algorithm: str, kid: str | None, has_signed: Callable[[Key], bool], wall: float) -> None:
        """Fetch newer keys because none from `find` verified a token, unless that was just done.

        Raises Undecided while the fetch is in progress.
        """

    def refresh(self, wall: float) -> None:
        """Read the keys again if they may have changed. Called at intervals, and after SIGHUP."""

    def wait(self) -> None:
        """Block until a fetch in progress has finished. Never call this on a gateway's event loop."""


def matching_keys(keys: Iterable[Key], algorithm: str, kid: str | None) -> list[Key]:
    """Return the keys for this algorithm: those with this `kid` first, then those without one.

    If `kid` is None, all keys for the algorithm match.
    """
    matches = []
    model = JWSRegistry.algorithms[algorithm]
    for key in keys:
        try:
            model.check_key(key)
        except JoseError:
            continue
        if kid is None or key.kid in (None, kid):
            matches.append(key)
    return sorted(matches, key=lambda key: key.kid != kid)[:MAX_KEYS_PER_TOKEN]


class FileKeys:
    """A `KeySource` for `secret_file`. Raises ConfigError if the file is unusable at startup.

    If it becomes unusable later, the previous keys stay in use.
    """

    def __init__(self, config: AuthConfig, algorithms: tuple[str, ...]) -> None:
        if config.secret_file is None:
            raise _fault("cluster.toml", f"[auth]: provider {config.provider!r} needs `secret_file`")
        self._file = config.secret_file
        self._algorithms = algorithms
        self._allows_jwks = config.provider == "jwt"
        self._version = versions([self._file])
        self._keys = self._read()
        self.problem = self.exposure()

    def find(self, algorithm: str, kid: str | None) -> list[Key]:
        """See KeySource."""
        return matching_keys(self._keys, algorithm, kid)

    def renew(self, algorithm: str, kid: str | None, has_signed: Callable[[Key], bool], wall: float) -> None:
        """See KeySource. The file is read again at intervals only."""

    def refresh(self, wall: float) -> None:
        """See KeySource."""
        version = versions([self._file])
        if version == self._version:
            self.problem = self.exposure()
            return
        try:
            self._keys = self._read()
        except ConfigError as error:
            problem = f"Logins are still verified with the previous key: {error}"
            if problem != self.problem:  # it is read again every second
                log.warning("auth.keys_not_changed", reason=str(error))
            self.problem = problem
            return
        self._version = version
        self.problem = self.exposure()
        log.info("auth.keys_changed", file=str(self._file))

    def wait(self) -> None:
        """See KeySource. Keys from a file are always available."""

    def exposure(self, *, owner: int | None = None, trusted_group: int | None = None) -> str:
        """Say so if other users can read a shared secret, or return "". For the arguments, see `is_exposed`.

        A gateway only reports this, so that a changed file mode cannot keep it from restarting mid-game.
        """
        if not any(isinstance(key, OctKey) for key in self._keys):
            return ""
        try:
            with self._file.open("rb") as stream:
                exposed = is_exposed(stream.fileno(), owner=owner, trusted_group=trusted_group)
        except OSError:
            return ""
        if not exposed:
            return ""
        return f"other users can read the login secret, and so log in as anyone: run `chmod 600 {self._file}`"

    def _read(self) -> tuple[Key, ...]:
        try:
            content = self._file.read_bytes()
            if self._allows_jwks and _is_meant_as_jwks(content):
                keys = parse_jwks(content)
                if not any(matching_keys(keys, name, None) for name in self._algorithms):
                    raise ValueError(f"none of its keys matches jwt_algorithms {list(self._algorithms)}")
                return keys
            return _parse_single_key(content, self._algorithms)
        except (OSError, *PARSE_ERRORS) as error:
            reason = str(error) if isinstance(error, (OSError, ValueError)) else type(error).__name__
            raise _fault(str(self._file), f"cannot be used as the key for logins: {reason}") from None


def parse_jwks(content: bytes) -> tuple[Key, ...]:
    """The usable keys of a JWKS; ValueError says why there is none.

    Google also publishes its keys as a map of `kid` to certificate, which is read, too.
    """
    try:
        document = json.loads(decode_text(content))
    except (ValueError, RecursionError) as error:
        where = f" (line {error.lineno}: {error.msg})" if isinstance(error, json.JSONDecodeError) else ""
        raise ValueError(f"it is not a JWKS but no JSON{where}") from None
    if not isinstance(document, dict):
        raise ValueError("it is not a JWKS but other JSON")
    entries = document.get("keys")
    if isinstance(entries, list):
        keys = [_try_import(JWKRegistry.import_key, entry) for entry in entries[:MAX_KEYS]]
    elif str(next(iter(document.values()), "")).startswith("-----BEGIN CERTIFICATE-----"):
        pairs = list(document.items())[:MAX_KEYS]
        keys = [_try_import(RSAKey.import_key, pem, {"kid": kid}) for kid, pem in pairs]
    elif isinstance(address := document.get("jwks_uri"), str):
        raise ValueError(
            f"it is the provider's discovery document; use the URL in its jwks_uri: {address[:200]!a}"
        )
    else:
        raise ValueError('it is not a JWKS, which has the form {"keys": [...]}')
    usable = tuple(key for key in keys if key is not None and not _is_short(key))
    if not usable:
        raise ValueError(
            "it is a JWKS without a usable key: each has an unknown `kty`, or a missing or invalid member"
        )
    return usable


def _is_short(key: Key) -> bool:
    return isinstance(key, OctKey) and len(key.raw_value) < MIN_SECRET_BYTES


def _is_meant_as_jwks(content: bytes) -> bool:
    """Whether a file is a JSON object, or a JWKS with a syntax error, which must not pass for a secret."""
    try:
        text = decode_text(content)
        return '"kty"' in text or isinstance(json.loads(text), dict)
    except ValueError, RecursionError:
        return False


def _try_import(read: Callable[..., Key], *arguments: Any) -> Key | None:
    """A key of a set; None if it is of an unknown kind, which RFC 7517 says to ignore."""
    try:
        return read(*arguments)
    except PARSE_ERRORS:
        return None


def _parse_single_key(content: bytes, algorithms: tuple[str, ...]) -> tuple[Key, ...]:
    """Read a file that is not a JWKS, and so holds a public key or a shared secret.

    A secret yields one key for each way in which other programs may have read the file.
    """
    kinds = {name[:2] for name in algorithms}
    has_unknown_kind = not kinds <= _READERS.keys()
    mixes_secret_and_public = "HS" in kinds and len(kinds) > 1
    if not kinds or has_unknown_kind or mixes_secret_and_public:
        raise ValueError(f"jwt_algorithms {list(algorithms)} need different kinds of keys, or an unknown one")
    forms = secret_forms(content)
    if "HS" in kinds:
        return _parse_secret(forms)
    public = (*forms, *(restore_pem(form.decode("latin-1")).encode().strip() for form in forms))
    imported = (_try_import(_READERS[kind], form) for kind in kinds for form in public)
    key = next((each for each in imported if each is not None), None)
    if key is None or not any(matching_keys([key], name, None) for name in algorithms):
        raise ValueError(
            f"it has no public key for jwt_algorithms {list(algorithms)}; save the whole key as PEM, "
            "from -----BEGIN to the -----END line"
        )
    return (key,)


def _parse_secret(forms: Sequence[bytes]) -> tuple[Key, ...]:
    if len(forms[0]) < MIN_SECRET_BYTES:
        raise ValueError(f"the secret must have at least {MIN_SECRET_BYTES} bytes")
    if any(b"-----BEGIN" in form for form in forms):
        raise ValueError(
            'the file holds a PEM key, but HS… needs a shared secret; write jwt_algorithms = ["RS256"] or '
            "what the tokens are signed with"
        )
    if min(map(len, forms)) < MIN_SECRET_BYTES:  # not refused, since tokens may be signed with the raw bytes
        reason = (
            f"without its file's encoding, name and quotes, the secret has under {MIN_SECRET_BYTES} bytes"
        )
        log.warning("auth.key_too_short", reason=f"{reason}, so its tokens are rejected; use a longer one")
    return tuple(OctKey.import_key(form) for form in forms if len(form) >= MIN_SECRET_BYTES)


def _fault(file: str, message: str) -> ConfigError:
    return ConfigError([Fault(file, 0, message)])
