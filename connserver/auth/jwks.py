"""Fetches and caches the keys of an identity provider from its JWKS URL.

Keys are fetched at startup, every REFRESH_INTERVAL_S, and when no known key verifies a token. Fetching runs
in a thread, so it never blocks the event loop. The gateways of a host share the cached keys and a rate limit
through a file. While the provider is unreachable, the previous keys stay in use, even across a restart.
"""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from concurrent.futures import wait as wait_for
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urljoin, urlsplit

from msgspec import Struct
from msgspec.structs import asdict, replace

from connserver import system, telemetry
from connserver.auth.identity import Undecided
from connserver.auth.keys import Key, matching_keys, parse_jwks
from connserver.errors import ClientError
from connserver.runtime.http_client import Request, TimedOut, TooLarge, Unreachable, find_proxy, send
from connserver.util.addresses import is_loopback
from connserver.util.backoff import Backoff
from connserver.util.text_file import decode_text

REFRESH_INTERVAL_S: Final = 600.0
"""Interval of periodic fetches, which also pick up the revocation of keys."""
RETRY_BACKOFF_S: Final = Backoff(2.0, 60.0)
"""Backoff after failed fetches."""
NEGATIVE_CACHE_S: Final = 60.0
"""How long a key id that the provider did not have is negatively cached. A token without a key id, or with a
wrong signature, triggers a fetch only if the keys are older than this.
"""
MAX_ABSENT_KEYS: Final = 256
"""Maximum size of the negative cache."""
FETCH_WINDOW_S: Final = 600.0
MAX_FETCHES: Final = 20
"""Maximum number of fetches by all gateways of a host in FETCH_WINDOW_S, whatever tokens they receive."""
RESPONSE_TIMEOUT_S: Final = 6.0
"""Timeout for a whole fetch, including the DNS lookup."""
KEY_WAIT_TIMEOUT_S: Final = 4.0
"""How long a login waits for keys. By default, a client has 5 s to log in."""
MAX_RESPONSE_BYTES: Final = 262_144
"""Maximum size of a response. A key with certificates takes a few KiB."""
CACHE_FILE: Final = "jwks.json"

log = telemetry.get_logger(__name__)


class CachedJwks(Struct, frozen=True):
    """A cached JWKS. The field names are those of the shared file.

    * `at`: the Unix time of the fetch, or 0 if none has succeeded.
    * `tried`: the times of recent attempts.
    * `problem`: why the latest attempt failed, or "".
    """

    text: str = ""
    at: float = 0.0
    tried: tuple[float, ...] = ()
    problem: str = ""


class FetchedKeys:
    """A `KeySource` for the JWKS at `address`. The gateways of a host share it in `folder`, unless that is
    None.
    """

    def __init__(self, address: str, folder: Path | None = None) -> None:
        self._address = address
        self._folder = folder
        self._cached = CachedJwks()
        self._keys: tuple[Key, ...] = ()
        self._absent: dict[str | None, float] = {}
        """The negative cache: when each unknown key id last caused a fetch."""
        self._failures = 0
        """Failed fetches in a row."""
        self._pending: Future[CachedJwks] | None = None
        """The fetch in progress, or one whose result `_collect_result` has not adopted yet."""
        self._started = 0.0
        """The Unix time at which the last fetch began, or 0. Ages use `abs`, as the clock can go back."""

    @property
    def problem(self) -> str:
        """See KeySource."""
        self._collect_result()
        if not self._cached.problem:
            return ""
        who = "clients whose token is signed with a new key" if self._keys else "clients"
        what = f"The keys of the identity provider cannot be fetched, so {who} cannot log in"
        return f"{what}: {self._cached.problem}"

    def find(self, algorithm: str, kid: str | None) -> list[Key]:
        """See KeySource."""
        self._collect_result()
        return matching_keys(self._keys, algorithm, kid)

    def renew(self, algorithm: str, kid: str | None, has_signed: Callable[[Key], bool], wall: float) -> None:
        """See KeySource. Raises ClientError if the fetch failed and the token may be signed by a new key."""
        candidates = matching_keys(self._keys, algorithm, kid)
        if self._pending is None and self._should_fetch(kid, wall, is_new=not candidates):
            self._fetch(
                wall,
                lambda keys: any(map(has_signed, matching_keys(keys, algorithm, kid))),
                max_age_s=NEGATIVE_CACHE_S if candidates else 0.0,
            )
        if self._pending is not None and abs(wall - self._started) < KEY_WAIT_TIMEOUT_S:
            raise Undecided
        # If the token names a known key, its signature is wrong, and no fetch would change that.
        names_known_key = kid is not None and any(key.kid == kid for key in candidates)
        may_lack_key = bool(self._cached.problem) and not names_known_key
        if may_lack_key or not self._keys:
            reason = "the keys of the identity provider cannot be fetched now: try again later"
            raise ClientError("unavailable", f"login: {reason}")

    def refresh(self, wall: float) -> None:
        """See KeySource."""
        self._collect_result()
        pause = RETRY_BACKOFF_S.delay(self._failures) if self._failures else REFRESH_INTERVAL_S
        if self._pending is None and abs(wall - self._started) >= pause:
            self._fetch(wall, lambda keys: True)

    def wait(self) -> None:
        """See KeySource."""
        if (work := self._pending) is not None:  # read once: another thread can take the result meanwhile
            wait_for([work], KEY_WAIT_TIMEOUT_S)

    def _should_fetch(self, kid: str | None, wall: float, *, is_new: bool) -> bool:
        """Whether to fetch keys for a token. `is_new`: none of the known keys can have signed it."""
        if self._failures:
            return abs(wall - self._started) >= RETRY_BACKOFF_S.delay(self._failures)
        if not is_new:
            return abs(wall - self._cached.at) >= NEGATIVE_CACHE_S
        for old in [old for old, at in self._absent.items() if abs(wall - at) >= NEGATIVE_CACHE_S]:
            del self._absent[old]
        if kid in self._absent or len(self._absent) >= MAX_ABSENT_KEYS:
            return False
        self._absent[kid] = wall
        return True

    def _fetch(
        self, wall: float, is_sufficient: Callable[[tuple[Key, ...]], bool], max_age_s: float = 0.0
    ) -> None:
        """Start a thread that gets newer keys; see `fetch_newer`."""
        work: Future[CachedJwks] = Future()
        known = self._cached

        def run() -> None:
            try:
                work.set_result(
                    fetch_newer(self._address, self._folder, known, is_sufficient, wall, max_age_s)
                )
            except Exception as error:
                work.set_result(replace(known, problem=f"{type(error).__name__}: {error}"))

        self._pending = work
        self._started = wall
        threading.Thread(target=run, name="jwks", daemon=True).start()

    def _collect_result(self) -> None:
        """Adopt the result of the fetching thread, if it has finished."""
        if self._pending is None or not self._pending.done():
            return
        before = self._cached
        self._cached = self._pending.result()
        self._pending = None
        if self._cached.text != before.text:
            self._keys = parse_jwks(self._cached.text.encode())
            log.info("auth.keys_changed", address=self._address, keys=len(self._keys))
        self._failures = self._failures + 1 if self._cached.problem else 0
        if self._cached.problem not in ("", before.problem):
            log.warning("auth.keys_not_fetched", address=self._address, reason=self._cached.problem)


def fetch_newer(
    address: str,
    folder: Path | None,
    known: CachedJwks,
    is_sufficient: Callable[[tuple[Key, ...]], bool],
    wall: float,
    max_age_s: float = 0.0,
) -> CachedJwks:
    """Return newer keys than `known`, from the host's shared cache or else from the provider.

    Cached keys are used if they are younger than `max_age_s`, or if they are current and `is_sufficient`
    accepts them. If the fetch fails or is rate-limited, the result is the newest known keys with `problem`
    set.
    """
    with _lock_shared_cache(folder, address) as (shared, share):
        if shared.at > known.at:
            known = shared
            age_s = abs(wall - known.at)
            if age_s < max_age_s:
                return replace(known, problem="")
            if age_s < REFRESH_INTERVAL_S and is_sufficient(parse_jwks(known.text.encode())):
                return replace(known, problem="")
        attempts = shared.tried or known.tried  # without a shared file, each gateway counts its own
        tried = tuple(at for at in attempts if abs(wall - at) < FETCH_WINDOW_S)
        if shared.problem and tried and 0 <= wall - tried[-1] < RETRY_BACKOFF_S.first:
            return replace(known, tried=tried, problem=shared.problem)  # another gateway has just asked
        if len(tried) >= MAX_FETCHES:
            problem = (
                f"this host has requested them {len(tried)} times in {FETCH_WINDOW_S / 60:.0f} minutes, and "
                "is now rate-limited"
            )
            return replace(known, tried=tried, problem=problem)
        try:
            result = CachedJwks(fetch(address), wall, (*tried, wall))
        except ValueError as error:
            result = replace(known, tried=(*tried, wall), problem=str(error))
        share(result)
        return result


class NoAnswer(ValueError):
    """The provider could not be reached, or did not answer in time."""


def fetch(address: str) -> str:
    """Get the JWKS at this address, and check it; ValueError says why it cannot be used."""
    headers = {"Accept": "application/json"}
    request = Request("GET", address, headers, RESPONSE_TIMEOUT_S, MAX_RESPONSE_BYTES, proxy=_proxy(address))
    try:
        response = send(request)
        is_too_large = False
    except TooLarge as error:
        response = error.response
        is_too_large = True
    except TimedOut:
        raise NoAnswer(f"{address} has not answered within {RESPONSE_TIMEOUT_S:g} s") from None
    except Unreachable as error:
        raise NoAnswer(f"{address} cannot be reached: {error}") from None
    if 300 <= response.status_code < 400:
        location = urljoin(address, response.headers.get("Location", ""))
        raise ValueError(f"{address} redirects to {location[:200]!a}; configure that address if you trust it")
    if response.status_code != 200:
        raise ValueError(f"{address} returned HTTP status {response.status_code}")
    if is_too_large:
        raise ValueError(f"{address} sends more than {MAX_RESPONSE_BYTES} bytes, so it is not a JWKS")
    try:
        parse_jwks(response.content)
    except ValueError as error:
        raise ValueError(f"the response from {address} cannot be used: {error}") from None
    return decode_text(response.content)


def _proxy(address: str) -> str | None:
    """Return the proxy in HTTPS_PROXY, if it applies. Like urllib, reach the proxy itself without TLS."""
    target = urlsplit(address)
    if target.scheme != "https" or is_loopback(target.hostname or ""):
        return None
    proxy = find_proxy(address, "https")
    return proxy and proxy.replace("https://", "http://")


@contextmanager
def _lock_shared_cache(
    folder: Path | None, address: str
) -> Iterator[tuple[CachedJwks, Callable[[CachedJwks], None]]]:
    """Lock the host's shared cache, and yield its content and a function that replaces it."""
    with ExitStack() as stack:
        try:
            if folder is None:
                raise FileNotFoundError
            descriptor = system.open_descriptor(folder / CACHE_FILE, os.O_RDWR | os.O_CREAT)
            stream = stack.enter_context(os.fdopen(descriptor, "r+b"))
            system.lock_file(stream)
        except OSError:
            yield CachedJwks(), lambda cached: None  # each gateway then fetches for itself
            return

        def share(cached: CachedJwks) -> None:
            data = json.dumps({"address": address, "keys": asdict(cached)}).encode()
            with suppress(OSError):  # the disk may be full
                stream.seek(0)
                stream.truncate()
                stream.write(data)
                stream.flush()

        yield _read(stream.read(), address), share


def _read(data: bytes, address: str) -> CachedJwks:
    """Parse the shared file. The result is empty if the file is new, truncated or for another address."""
    try:
        document = json.loads(data)
        known = CachedJwks(**document["keys"])
        if known.at:
            parse_jwks(known.text.encode())
        if document["address"] != address:
            return CachedJwks()
        return replace(known, tried=tuple(known.tried))
    except ValueError, TypeError, KeyError, AttributeError:
        return CachedJwks()
