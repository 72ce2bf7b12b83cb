"""Fetches and caches the keys of an identity provider from its JWKS URL.

Keys are fetched at startup, every REFRESH_S, and when no known key verifies a token. Fetching runs in a
thread, so it never blocks the event loop. The gateways of a host share the cached keys and a rate limit
through a file. While the provider is unreachable, the previous keys stay in use, even across a restart.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from concurrent.futures import wait as wait_for
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final
from urllib.parse import urljoin, urlsplit
from urllib.request import ProxyHandler, Request, getproxies, proxy_bypass

from msgspec import Struct
from msgspec.structs import asdict, replace

from connserver import __version__, telemetry
from connserver.auth.identity import Undecided
from connserver.auth.keys import Key, fitting, read_set
from connserver.errors import ClientError
from connserver.util.addresses import is_loopback
from connserver.util.backoff import Backoff
from connserver.util.resolver import RESOLVER, is_address
from connserver.util.text_file import decode_text

REFRESH_S: Final = 600.0
"""Interval of periodic fetches, which also pick up the revocation of keys."""
RETRY_S: Final = Backoff(2.0, 60.0)
"""Backoff after failed fetches."""
ABSENT_S: Final = 60.0
"""How long a key id that the provider did not have is negatively cached. A token without a key id, or with a
wrong signature, triggers a fetch only if the keys are older than this.
"""
ABSENT_KEYS: Final = 256
"""Maximum size of the negative cache."""
PERIOD_S: Final = 600.0
MAX_FETCHES: Final = 20
"""So often the gateways of a host ask the provider in PERIOD_S, whatever tokens they get."""
CONNECT_S: Final = 3.0
ANSWER_S: Final = 3.0
"""Timeout for the whole response, once the connection is open."""
PATIENCE_S: Final = 4.0
"""How long a login waits for keys. By default, a client has 5 s to log in."""
ANSWER_BYTES: Final = 262_144
"""Maximum size of a response. A key with certificates takes a few KiB."""
FILE: Final = "jwks.json"

log = telemetry.get_logger(__name__)


class Fetched(Struct, frozen=True):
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
        self._known = Fetched()
        self._keys: tuple[Key, ...] = ()
        self._absent: dict[str | None, float] = {}
        self._failures = 0
        self._work: Future[Fetched] | None = None
        self._started = 0.0

    @property
    def problem(self) -> str:
        """See KeySource."""
        self._take()
        if not self._known.problem:
            return ""
        who = "clients with a token of a new key" if self._keys else "clients"
        what = f"The keys of the identity provider cannot be fetched, so that {who} cannot log in"
        return f"{what}: {self._known.problem}"

    def find(self, algorithm: str, kid: str | None) -> list[Key]:
        """See KeySource."""
        self._take()
        return fitting(self._keys, algorithm, kid)

    def renew(self, algorithm: str, kid: str | None, has_signed: Callable[[Key], bool], wall: float) -> None:
        """See KeySource. Raises ClientError if the fetch failed and the token may be signed by a new key."""
        tried = fitting(self._keys, algorithm, kid)
        if self._work is None and self._may_look_for(kid, wall, is_new=not tried):
            self._fetch(
                wall,
                lambda keys: any(map(has_signed, fitting(keys, algorithm, kid))),
                new_enough_s=ABSENT_S if tried else 0.0,
            )
        if self._work is not None and abs(wall - self._started) < PATIENCE_S:
            raise Undecided
        is_named = kid is not None and any(key.kid == kid for key in tried)
        if (self._known.problem and not is_named) or not self._keys:
            reason = "the keys of the identity provider cannot be fetched now: try again later"
            raise ClientError("unavailable", f"login: {reason}")

    def refresh(self, wall: float) -> None:
        """See KeySource."""
        self._take()
        pause = RETRY_S.delay(self._failures) if self._failures else REFRESH_S
        if self._work is None and abs(wall - self._started) >= pause:
            self._fetch(wall, lambda keys: True)

    def wait(self) -> None:
        """See KeySource."""
        if (work := self._work) is not None:  # read once: another thread can take the result meanwhile
            wait_for([work], PATIENCE_S)

    def _may_look_for(self, kid: str | None, wall: float, *, is_new: bool) -> bool:
        """Whether to fetch keys for a token. `is_new`: none of the known keys can have signed it."""
        if self._failures:
            return abs(wall - self._started) >= RETRY_S.delay(self._failures)
        if not is_new:
            return abs(wall - self._known.at) >= ABSENT_S
        for old in [old for old, at in self._absent.items() if abs(wall - at) >= ABSENT_S]:
            del self._absent[old]
        if kid in self._absent or len(self._absent) >= ABSENT_KEYS:
            return False
        self._absent[kid] = wall
        return True

    def _fetch(
        self, wall: float, suits: Callable[[tuple[Key, ...]], bool], new_enough_s: float = 0.0
    ) -> None:
        """Start a thread that gets newer keys; see `newer`."""
        work: Future[Fetched] = Future()
        known = self._known

        def run() -> None:
            try:
                work.set_result(newer(self._address, self._folder, known, suits, wall, new_enough_s))
            except Exception as error:
                work.set_result(replace(known, problem=f"{type(error).__name__}: {error}"))

        self._work, self._started = work, wall
        threading.Thread(target=run, name="jwks", daemon=True).start()

    def _take(self) -> None:
        """Adopt the result of the fetching thread, if it has finished."""
        if self._work is None or not self._work.done():
            return
        before, self._known, self._work = self._known, self._work.result(), None
        if self._known.text != before.text:
            self._keys = read_set(self._known.text.encode())
            log.info("auth.keys_changed", address=self._address, keys=len(self._keys))
        self._failures = self._failures + 1 if self._known.problem else 0
        if self._known.problem not in ("", before.problem):
            log.warning("auth.keys_not_fetched", address=self._address, reason=self._known.problem)


def newer(
    address: str,
    folder: Path | None,
    known: Fetched,
    suits: Callable[[tuple[Key, ...]], bool],
    wall: float,
    new_enough_s: float = 0.0,
) -> Fetched:
    """Return newer keys than `known`, from the host's shared cache or else from the provider.

    Cached keys are used if they are younger than `new_enough_s`, or if they are current and `suits` accepts
    them. If the fetch fails or is rate-limited, the result is the newest known keys with `problem` set.
    """
    with _shared(folder, address) as (shared, share):
        if shared.at > known.at:
            known = shared
            age_s = abs(wall - known.at)
            if age_s < new_enough_s or (age_s < REFRESH_S and suits(read_set(known.text.encode()))):
                return replace(known, problem="")
        tried = tuple(at for at in shared.tried or known.tried if abs(wall - at) < PERIOD_S)
        if shared.problem and tried and 0 <= wall - tried[-1] < RETRY_S.first:
            return replace(known, tried=tried, problem=shared.problem)  # another gateway has just asked
        if len(tried) >= MAX_FETCHES:
            problem = f"this host has asked {len(tried)} times in {PERIOD_S / 60:.0f} minutes, and waits now"
            return replace(known, tried=tried, problem=problem)
        try:
            found = Fetched(fetch(address), wall, (*tried, wall))
        except ValueError as error:
            found = replace(known, tried=(*tried, wall), problem=str(error))
        share(found)
        return found


class NoAnswer(ValueError):
    """The provider could not be reached, or did not answer in time."""


def fetch(address: str) -> str:
    """Get the JWKS at this address, and check it; ValueError says why it cannot be used."""
    connection, target, late = _connection(address), urlsplit(address), threading.Event()
    path = (target.path or "/") + (f"?{target.query}" if target.query else "")
    agent = {"User-Agent": f"ConnServer/{__version__}", "Accept": "application/json"}
    try:
        if not is_address(connection.host):
            # `connect` would resolve it without a timeout
            RESOLVER.look_up(connection.host).result(CONNECT_S)
        connection.connect()
        # The timeout of a socket is for each of its reads, and a server could send one byte at a time.
        watchdog = threading.Timer(ANSWER_S, _interrupt, (connection.sock, late))
        watchdog.daemon = True
        watchdog.start()
        try:
            connection.request("GET", path, headers=agent)
            answer = connection.getresponse()
            content = answer.read(ANSWER_BYTES + 1) if answer.status == 200 else b""
        finally:
            watchdog.cancel()
        if late.is_set():
            raise TimeoutError
    except (OSError, HTTPException) as error:
        if late.is_set() or isinstance(error, TimeoutError):
            raise NoAnswer(f"{address} has not answered within {ANSWER_S:g} s") from None
        raise NoAnswer(f"{address} cannot be reached: {error or type(error).__name__}") from None
    finally:
        connection.close()
    if 300 <= answer.status < 400:
        there = urljoin(address, answer.getheader("Location", ""))
        raise ValueError(f"{address} redirects to {there[:200]!a}; write that address if you trust it")
    if answer.status != 200:
        raise ValueError(f"{address} answers with status {answer.status}")
    if len(content) > ANSWER_BYTES:
        raise ValueError(f"{address} sends more than {ANSWER_BYTES} bytes, so it is not a JWKS")
    try:
        read_set(content)
    except ValueError as error:
        raise ValueError(f"the answer of {address} cannot be used: {error}") from None
    return decode_text(content)


def _connection(address: str) -> HTTPConnection:
    """A connection to the server, through the proxy that HTTPS_PROXY names, if there is one."""
    target = urlsplit(address)
    host = target.hostname or ""
    if target.scheme != "https":
        return HTTPConnection(host, target.port, timeout=CONNECT_S)
    proxy = getproxies().get("https")
    if not proxy or is_loopback(host) or proxy_bypass(target.netloc):
        return HTTPSConnection(host, target.port, timeout=CONNECT_S)
    request = Request(address)
    try:
        ProxyHandler({}).proxy_open(request, proxy, "https")  # parses the URL as urllib does
        connection = HTTPSConnection(request.host, timeout=CONNECT_S)
    except (ValueError, HTTPException):  # without the error, which can contain the password
        raise ValueError("HTTPS_PROXY has another form than http://user:password@host:port") from None
    login = request.get_header("Proxy-authorization")
    connection.set_tunnel(host, target.port, {"Proxy-Authorization": login} if login else {})
    return connection


def _interrupt(connected: socket.socket, late: threading.Event) -> None:
    late.set()
    with suppress(OSError):
        socket.socket.shutdown(connected, socket.SHUT_RDWR)  # SSLSocket.shutdown would tear down TLS first


@contextmanager
def _shared(folder: Path | None, address: str) -> Iterator[tuple[Fetched, Callable[[Fetched], None]]]:
    """Lock the host's shared cache, and yield its content and a function that replaces it."""
    with ExitStack() as stack:
        try:
            if folder is None:
                raise FileNotFoundError
            descriptor = os.open(folder / FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            stream = stack.enter_context(os.fdopen(descriptor, "r+b"))
            fcntl.flock(stream, fcntl.LOCK_EX)
        except OSError:
            yield Fetched(), lambda found: None  # each gateway then fetches for itself
            return

        def share(found: Fetched) -> None:
            data = json.dumps({"address": address, "keys": asdict(found)}).encode()
            with suppress(OSError):  # the disk may be full
                stream.seek(0)
                stream.truncate()
                stream.write(data)
                stream.flush()

        yield _read(stream.read(), address), share


def _read(data: bytes, address: str) -> Fetched:
    """Parse the shared file. The result is empty if the file is new, truncated or for another address."""
    try:
        document = json.loads(data)
        known = Fetched(**document["keys"])
        if known.at:
            read_set(known.text.encode())
        return replace(known, tried=tuple(known.tried)) if document["address"] == address else Fetched()
    except (ValueError, TypeError, KeyError, AttributeError):
        return Fetched()
