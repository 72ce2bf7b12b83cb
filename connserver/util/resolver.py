"""Finds the IP addresses of host names, so that a slow or silent DNS server stops nothing.

The system waits up to half a minute for DNS servers, and nothing can interrupt it. So each name is looked up
in a thread of its own, for which callers wait only as long as they want to. An answer counts until there is
another one: what was found is kept, also in files that the processes of this machine share.

`RESOLVER` is that of this process. It is not asked for IP addresses.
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
"""So long a caller waits for newer addresses of a name if there are earlier ones."""
UNKNOWN_S: Final = 15.0
"""The same without earlier ones. After five seconds the system asks the second DNS server."""
ACCEPT_S: Final = 1.0
"""For one address of several to accept a connection."""
AGAIN_S: Final = Backoff(1.0, 15.0)
"""Shortest and longest time between two questions for a host that cannot be reached."""
REFRESH_S: Final = 60.0
"""The same, for all processes of this machine together, while nothing is wrong."""
FAILED_S: Final = 1.0
"""So long a failure is the answer to all who ask, because each of them would wait for it again."""
ADDRESSES: Final = 16
"""Most addresses of one host that are used."""

UNKNOWN_HOST: Final = "check /etc/hosts and the DNS servers of this machine, or write the IP address"
"""What to do about a name without addresses."""

Addresses = tuple[str, ...]


def is_address(host: str) -> bool:
    """Whether this is an IP address and not a name."""
    return packed_address(host.partition("%")[0]) is not None


class _Question(Struct):
    began: float
    failed_at: float = float("-inf")
    answer: Future[Addresses] = field(default_factory=Future)


class Resolver:
    """Looks up names, and knows the last good answers. `folder`: where processes share these; None: they do
    not."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder
        self._found: dict[str, Addresses] = {}
        self._stamps: dict[str, tuple[int, int]] = {}
        self._questions: dict[str, _Question] = {}

    def known(self, name: str) -> Addresses:
        """The last good answer that a process of this machine has got, the best address first; () if there is
        none. Does not wait."""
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
        """When a process of this machine has got the last good answer, in Unix seconds; 0: never."""
        return self._stamps.get(name, (0, 0))[0] / 1e9

    def look_up(self, name: str, port: int = 0) -> Future[Addresses]:
        """Ask for the addresses of a host; () if there is no answer, or none with addresses.

        Of several addresses, the first is then one that accepts connections to `port`.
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
        """Wait for the addresses of a host, but only until KNOWN_S after the question if earlier ones are
        known.

        () if none are found within `unknown_s`.
        """
        if is_address(host):
            return (host,)
        answer, known, now = self.look_up(host, port), self.known(host), time.monotonic()
        wait_s = self._questions[host].began + KNOWN_S - now if known else unknown_s
        with contextlib.suppress(TimeoutError):
            return answer.result(max(0.0, wait_s)) or known
        return known

    def own_address(self, host: str) -> str:
        """The address at which this machine listens under a name: that of IPv4, if there is one. OSError if
        there is none.

        `::` stands for all addresses of both families, also on a machine without IPv6.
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
            if known and known[0] in found:  # a connection that works must stay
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
    """Move to the front the first address that accepts a connection, or else the first that refuses it: there
    the host can be reached, but the process does not run."""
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
    """Decides when a process looks up the name of a host to which it connects. Pure; times in Unix seconds.

    While the host can be reached, its addresses are looked up now and then, since a container that moves gets
    others. A new connection is a sign that the last one did not work.
    """

    def __init__(self) -> None:
        self._asked_at = 0.0
        self._doubts = 0

    def connecting(self, now: float) -> bool:
        """A connection is being made. Whether to look up the name now."""
        passed = abs(now - self._asked_at)
        if passed >= REFRESH_S:
            self._doubts = 0
        elif passed < AGAIN_S.delay(self._doubts):
            return False
        self._doubts, self._asked_at = self._doubts + 1, now
        return True

    def tick(self, now: float, answered_at: float, *, is_known: bool) -> bool:
        """The same, from time to time. `answered_at`: when a process of this machine got an answer."""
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
