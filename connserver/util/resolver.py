"""A caching DNS resolver that does not let a slow or unresponsive server block its callers.

`getaddrinfo` can block for half a minute and cannot be interrupted. Each lookup therefore runs in its own
thread, and callers wait for it with a timeout. A result stays valid until a later lookup succeeds, and is
also cached in files that the processes of this machine share.

`RESOLVER` is the instance for this process.
"""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from connserver.util.addresses import is_host, packed_address
from connserver.util.backoff import Backoff

CACHED_TIMEOUT_S: Final = 1.0
"""How long a caller waits for a lookup if it can fall back on cached addresses."""
UNCACHED_TIMEOUT_S: Final = 15.0
"""How long a caller waits if nothing is cached. The system tries the second DNS server after five seconds."""
PROBE_TIMEOUT_S: Final = 1.0
"""Timeout for probing one of a host's addresses."""
RETRY_BACKOFF_S: Final = Backoff(1.0, 15.0)
"""Backoff between lookups of an unreachable host."""
REFRESH_INTERVAL_S: Final = 60.0
"""Interval between lookups of a reachable host, for all processes of this machine together."""
NEGATIVE_CACHE_S: Final = 1.0
"""How long a failure is cached, so that successive callers do not each wait for it."""
MAX_ADDRESSES: Final = 16
"""Maximum number of addresses used per host."""

UNKNOWN_HOST: Final = "check /etc/hosts and the DNS servers of this machine, or write the IP address"
"""The advice in errors about an unresolvable name."""

Addresses = tuple[str, ...]


def is_address(host: str) -> bool:
    """Whether this is an IP address and not a name."""
    return packed_address(host.partition("%")[0]) is not None


class _Lookup(Struct):
    started_at: float
    failed_at: float = float("-inf")
    answer: Future[Addresses] = field(default_factory=Future)


class Resolver:
    """Resolves host names and caches the results, which processes share in `folder` if it is set."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder
        self._cache: dict[str, Addresses] = {}
        self._stamps: dict[str, tuple[int, int]] = {}
        self._lookups: dict[str, _Lookup] = {}

    def known(self, name: str) -> Addresses:
        """Return the cached addresses, best first, or () if there are none. Does not block."""
        file = self._file(name)
        if file is not None:
            with contextlib.suppress(OSError, UnicodeDecodeError):
                status = file.stat()
                stamp = status.st_mtime_ns, status.st_ino
                if self._stamps.get(name) != stamp:
                    self._stamps[name] = stamp
                    cached = tuple(file.read_text("ascii").split())
                    if cached and all(map(is_address, cached)):
                        self._cache[name] = cached[:MAX_ADDRESSES]
        return self._cache.get(name, ())

    def answered_at(self, name: str) -> float:
        """Return the Unix time of the last successful lookup on this machine, or 0 if there was none."""
        return self._stamps.get(name, (0, 0))[0] / 1e9

    def look_up(self, name: str, port: int = 0) -> Future[Addresses]:
        """Start a lookup, or join the one in progress. Its result is () if it fails.

        If the host has several addresses, one that accepts connections on `port` is put first.
        """
        last = self._lookups.get(name)
        if last is not None and (
            not last.answer.done() or time.monotonic() - last.failed_at < NEGATIVE_CACHE_S
        ):
            return last.answer
        lookup = self._lookups[name] = _Lookup(time.monotonic())
        # A daemon, so that it does not keep the process from exiting.
        arguments = (lookup, name, port, self.known(name))
        threading.Thread(target=self._run, args=arguments, name="resolver", daemon=True).start()
        return lookup.answer

    def find(self, host: str, port: int = 0, unknown_s: float = UNCACHED_TIMEOUT_S) -> Addresses:
        """Resolve a host, blocking for a limited time.

        Falls back on cached addresses CACHED_TIMEOUT_S after the lookup started. Without any, returns ()
        after `unknown_s`.
        """
        if is_address(host):
            return (host,)
        answer, known, now = self.look_up(host, port), self.known(host), time.monotonic()
        wait_s = self._lookups[host].started_at + CACHED_TIMEOUT_S - now if known else unknown_s
        with contextlib.suppress(TimeoutError):
            return answer.result(max(0.0, wait_s)) or known
        return known

    def own_address(self, host: str) -> str:
        """Return the address to listen on for a host name, preferring IPv4. Raises OSError if there is none.

        `::` means all addresses of both families, and is accepted even on a machine without IPv6.
        """
        if host == "::" and not _has_ipv6():
            return "0.0.0.0"
        addresses = self.find(host)
        if not addresses:
            raise OSError(f"{host} cannot be resolved; {UNKNOWN_HOST}")
        return next((address for address in addresses if ":" not in address), addresses[0])

    def connect(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """Like `socket.create_connection`, which looks up the name without a time limit."""
        failure = OSError(f"{host} cannot be resolved; {UNKNOWN_HOST}")
        for address in self.find(host, unknown_s=timeout_s):
            try:
                return socket.create_connection((address, port), timeout_s)
            except OSError as error:
                failure = error
        raise failure

    def _run(self, lookup: _Lookup, name: str, port: int, known: Addresses) -> None:
        addresses: Addresses = ()
        try:
            rows = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            addresses = tuple(dict.fromkeys(str(row[4][0]) for row in rows))[:MAX_ADDRESSES]
            if (
                known and known[0] in addresses
            ):  # keep the current address first, so that its connections survive
                addresses = (known[0], *(address for address in addresses if address != known[0]))
            if len(addresses) > 1 and port:
                addresses = _accepting_first(addresses, port)
            self._cache[name] = addresses
            self._write_cache(name, addresses)
        except OSError, UnicodeError:
            if not addresses:
                lookup.failed_at = time.monotonic()
        finally:
            lookup.answer.set_result(addresses)

    def _file(self, name: str) -> Path | None:
        if self.folder is None or not is_host(name):
            return None
        from connserver.system import is_safe_relative_path  # the client has no cache, and lacks this package

        return self.folder / name.lower() if is_safe_relative_path(name) else None

    def _write_cache(self, name: str, addresses: Addresses) -> None:
        file = self._file(name)
        if file is not None:
            from connserver.util.files import replace_file  # the client has no cache, and lacks this module

            replace_file(file, "\n".join(addresses), sync=False)


RESOLVER = Resolver()


def _accepting_first(addresses: Addresses, port: int) -> Addresses:
    """Move the first address that accepts a connection to the front.

    Failing that, use the first that refuses it: the host is reachable there, although the process is down.
    """
    best = ""
    for address in addresses:
        try:
            socket.create_connection((address, port), PROBE_TIMEOUT_S).close()
        except ConnectionRefusedError:
            best = best or address
        except OSError:
            continue
        else:
            best = address
            break
    return (best, *(address for address in addresses if address != best)) if best else addresses


class LookupSchedule:
    """Decides when to resolve a peer's host name again. It does no I/O; times are in Unix seconds.

    A reachable host is refreshed periodically, since a container's addresses change when it moves. A new
    connection suggests that the previous one failed, and triggers a lookup with backoff.
    """

    def __init__(self) -> None:
        self._looked_up_at = 0.0
        self._attempts = 0

    def connecting(self, now: float) -> bool:
        """Record a connection attempt, and return whether to look up the name now."""
        elapsed = abs(now - self._looked_up_at)
        if elapsed >= REFRESH_INTERVAL_S:
            self._attempts = 0
        elif elapsed < RETRY_BACKOFF_S.delay(self._attempts):
            return False
        self._attempts, self._looked_up_at = self._attempts + 1, now
        return True

    def tick(self, now: float, answered_at: float, *, is_known: bool) -> bool:
        """Return whether a periodic lookup is due. `answered_at` is this machine's last successful one."""
        if not is_known:
            return self.connecting(now)
        if min(abs(now - self._looked_up_at), abs(now - answered_at)) < REFRESH_INTERVAL_S:
            return False
        self._looked_up_at = now
        return True


def _has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_STREAM).close()
    except OSError:
        return False
    return True
