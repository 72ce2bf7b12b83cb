"""A caching DNS resolver that does not let a slow or unresponsive server block its callers.

`getaddrinfo` can block for half a minute and cannot be interrupted. Each lookup therefore runs in its own
thread, and callers wait for it with a timeout. A result stays valid until a later lookup succeeds, and is
also cached in files that the processes of this machine share.

`RESOLVER` is the instance for this process.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from connserver.util.addresses import is_host, packed_address
from connserver.util.backoff import Backoff

KNOWN_S: Final = 1.0
"""How long a caller waits for a lookup if it can fall back on cached addresses."""
UNKNOWN_S: Final = 15.0
"""How long a caller waits if nothing is cached. The system tries the second DNS server after five seconds."""
ACCEPT_S: Final = 1.0
"""Timeout for probing one of a host's addresses."""
AGAIN_S: Final = Backoff(1.0, 15.0)
"""Backoff between lookups of an unreachable host."""
REFRESH_S: Final = 60.0
"""Interval between lookups of a reachable host, for all processes of this machine together."""
FAILED_S: Final = 1.0
"""How long a failure is cached, so that successive callers do not each wait for it."""
ADDRESSES: Final = 16
"""Maximum number of addresses used per host."""

UNKNOWN_HOST: Final = "check /etc/hosts and the DNS servers of this machine, or write the IP address"
"""The advice in errors about an unresolvable name."""

Addresses = tuple[str, ...]


def is_address(host: str) -> bool:
    """Whether this is an IP address and not a name."""
    return packed_address(host.partition("%")[0]) is not None


class _Question(Struct):
    began: float
    failed_at: float = float("-inf")
    answer: Future[Addresses] = field(default_factory=Future)


class Resolver:
    """Resolves host names and caches the results. Processes share the cache in `folder`, unless it is None."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder
        self._found: dict[str, Addresses] = {}
        self._stamps: dict[str, tuple[int, int]] = {}
        self._questions: dict[str, _Question] = {}

    def known(self, name: str) -> Addresses:
        """Return the cached addresses, best first, or () if there are none. Does not block."""
        file = self._file(name)
        if file is not None:
            with contextlib.suppress(OSError, UnicodeDecodeError):
                found = file.stat()
                stamp = found.st_mtime_ns, found.st_ino
                if self._stamps.get(name) != stamp:
                    self._stamps[name] = stamp
                    kept = tuple(file.read_text().split())
                    if kept and all(map(is_address, kept)):
                        self._found[name] = kept[:ADDRESSES]
        return self._found.get(name, ())

    def answered_at(self, name: str) -> float:
        """Return the Unix time of the last successful lookup on this machine, or 0 if there was none."""
        return self._stamps.get(name, (0, 0))[0] / 1e9

    def look_up(self, name: str, port: int = 0) -> Future[Addresses]:
        """Start a lookup, or join the one in progress. Its result is () if it fails.

        If the host has several addresses, one that accepts connections on `port` is put first.
        """
        last = self._questions.get(name)
        if last is not None and (not last.answer.done() or time.monotonic() - last.failed_at < FAILED_S):
            return last.answer
        question = self._questions[name] = _Question(time.monotonic())
        # A daemon, so that it does not keep the process from exiting.
        arguments = (question, name, port, self.known(name))
        threading.Thread(target=self._run, args=arguments, name="resolver", daemon=True).start()
        return question.answer

    def find(self, host: str, port: int = 0, unknown_s: float = UNKNOWN_S) -> Addresses:
        """Resolve a host, blocking for a limited time.

        Falls back on cached addresses KNOWN_S after the lookup started. Without any, returns () after
        `unknown_s`.
        """
        if is_address(host):
            return (host,)
        answer, known, now = self.look_up(host, port), self.known(host), time.monotonic()
        wait_s = self._questions[host].began + KNOWN_S - now if known else unknown_s
        with contextlib.suppress(TimeoutError):
            return answer.result(max(0.0, wait_s)) or known
        return known

    def own_address(self, host: str) -> str:
        """Return the address to listen on for a host name, preferring IPv4. Raises OSError if there is none.

        `::` means all addresses of both families, and is accepted even on a machine without IPv6.
        """
        if host == "::" and not _has_ipv6():
            return "0.0.0.0"
        found = self.find(host)
        if not found:
            raise OSError(f"{host} has no address here; {UNKNOWN_HOST}")
        return next((each for each in found if ":" not in each), found[0])

    def connect(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """Like `socket.create_connection`, which looks up the name without a time limit."""
        failure = OSError(f"{host} has no address here; {UNKNOWN_HOST}")
        for address in self.find(host, unknown_s=timeout_s):
            try:
                return socket.create_connection((address, port), timeout_s)
            except OSError as error:
                failure = error
        raise failure

    def _run(self, question: _Question, name: str, port: int, known: Addresses) -> None:
        found: Addresses = ()
        try:
            rows = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            found = tuple(dict.fromkeys(str(row[4][0]) for row in rows))[:ADDRESSES]
            if known and known[0] in found:  # keep the current address first, so that its connections survive
                found = (known[0], *(each for each in found if each != known[0]))
            if len(found) > 1 and port:
                found = _accepting_first(found, port)
            self._found[name] = found
            self._keep(name, found)
        except (OSError, UnicodeError):
            if not found:
                question.failed_at = time.monotonic()
        finally:
            question.answer.set_result(found)

    def _file(self, name: str) -> Path | None:
        return self.folder / name.lower() if self.folder is not None and is_host(name) else None

    def _keep(self, name: str, found: Addresses) -> None:
        file = self._file(name)
        if file is not None:
            new = file.with_name(f".{os.getpid()}-{file.name}"[:255])
            new.write_text("\n".join(found))
            new.replace(file)


RESOLVER = Resolver()


def _accepting_first(addresses: Addresses, port: int) -> Addresses:
    """Move the first address that accepts a connection to the front.

    Failing that, use the first that refuses it: the host is reachable there, although the process is down.
    """
    best = ""
    for address in addresses:
        try:
            socket.create_connection((address, port), ACCEPT_S).close()
        except ConnectionRefusedError:
            best = best or address
        except OSError:
            continue
        else:
            best = address
            break
    return (best, *(each for each in addresses if each != best)) if best else addresses


class Schedule:
    """Decides when to resolve a peer's host name again. It does no I/O; times are in Unix seconds.

    A reachable host is refreshed periodically, since a container's addresses change when it moves. A new
    connection suggests that the previous one failed, and triggers a lookup with backoff.
    """

    def __init__(self) -> None:
        self._asked_at = 0.0
        self._doubts = 0

    def connecting(self, now: float) -> bool:
        """Record a connection attempt, and return whether to look up the name now."""
        passed = abs(now - self._asked_at)
        if passed >= REFRESH_S:
            self._doubts = 0
        elif passed < AGAIN_S.delay(self._doubts):
            return False
        self._doubts, self._asked_at = self._doubts + 1, now
        return True

    def tick(self, now: float, answered_at: float, *, is_known: bool) -> bool:
        """Return whether a periodic lookup is due. `answered_at` is the last successful one on this machine."""
        if not is_known:
            return self.connecting(now)
        if min(abs(now - self._asked_at), abs(now - answered_at)) < REFRESH_S:
            return False
        self._asked_at = now
        return True


def _has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6, socket.SOCK_STREAM).close()
    except OSError:
        return False
    return True
