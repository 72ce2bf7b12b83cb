"""Connects ZeroMQ sockets to peers whose keys or addresses can change while they are connected.

ZeroMQ gets only IP addresses: it would look up names in the one thread that serves all connections of the
process, and again for each attempt to connect. `connserver.util.resolver` does it elsewhere.

A socket is connected to one address of its peer, also if the host has several, such as one of IPv4 and one
of IPv6. With two connections a SUB would receive everything twice, and a DEALER would divide its messages
between them. The resolver tries which address accepts connections.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import count
from weakref import WeakKeyDictionary

import zmq

from connserver import telemetry
from connserver.transport.security import KeyPair, Keyring
from connserver.util.backoff import Backoff
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST, Schedule, is_address

RECONNECT_MS = Backoff(10, 200)
"""Before a lost connection is made again."""

SPARE_RECONNECT_MS = 250
"""The same while the secret is being changed, because each socket then has a connection that always fails."""

Socket = zmq.Socket[bytes]

log = telemetry.get_logger(__name__)


class Links:
    """The connections of all sockets of a context, encrypted if it has a `keyring`."""

    def __init__(self, keyring: Keyring | None) -> None:
        self.on_answer: Callable[[], None] = lambda: None
        """Called in another thread when a name was looked up; then `update` is due."""
        self._keyring = keyring
        self._links: WeakKeyDictionary[Socket, Link] = WeakKeyDictionary()
        self._schedules: dict[str, Schedule] = {}
        self._unknown: set[str] = set()
        """The names without an address that are logged."""

    def connect(self, socket: Socket, endpoint: str, *, urgent: bool) -> None:
        """Connect a new socket, now or as soon as the address of the host is known."""
        host, port = split(endpoint)
        link = self._links[socket] = Link(host, port, urgent=urgent)
        if not is_address(host) and self._schedules.setdefault(host, Schedule()).connecting(time.time()):
            self._look_up(link)
        self._follow(socket, link)

    def update(self) -> None:
        """Use the present keys and addresses also for sockets that are connected already.

        Call it in the thread of the sockets: every few seconds, and after `on_answer`.
        """
        names: dict[str, Link] = {}
        for socket, link in list(self._links.items()):
            if not socket.closed:
                self._follow(socket, link)
                names.setdefault(link.host, link)
        for name in names.keys() & self._schedules.keys():
            answered_at, is_known = RESOLVER.answered_at(name), bool(RESOLVER.known(name))
            if self._schedules[name].tick(time.time(), answered_at, is_known=is_known):
                self._look_up(names[name])
                if not is_known and name not in self._unknown:
                    self._unknown.add(name)
                    log.warning("host.unknown", host=name, advice=UNKNOWN_HOST)
            if is_known:
                self._unknown.discard(name)

    def _look_up(self, link: Link) -> None:
        RESOLVER.look_up(link.host, int(link.port)).add_done_callback(lambda _: self.on_answer())

    def _follow(self, socket: Socket, link: Link) -> None:
        found = (link.host,) if is_address(link.host) else RESOLVER.known(link.host)
        if found:
            link.use(socket, found[0], self._keyring.pairs if self._keyring is not None else (None,))


class Link:
    """The connections of one socket to one peer: one for each key, of which the peer accepts one.

    A socket connects only once to the same endpoint, so each further connection writes the port with one more
    zero before it. `urgent`: always reconnect quickly with the newest key.
    """

    def __init__(self, host: str, port: str, *, urgent: bool) -> None:
        self.host, self.port = host, port
        self._urgent = urgent
        self._address = ""
        self._endpoints: dict[KeyPair | None, str] = {}
        self._zeros = count()

    def use(self, socket: Socket, address: str, pairs: tuple[KeyPair | None, ...]) -> None:
        """Connect with the keys that are new, and end connections with keys that are not valid any more. If
        the address has changed, that applies to all of them."""
        has_moved = address != self._address
        for pair in list(self._endpoints):
            if has_moved or pair not in pairs:
                socket.disconnect(self._endpoints.pop(pair))
        if has_moved:
            self._address, self._zeros = address, count()
        for pair in pairs:
            if pair in self._endpoints:
                continue
            endpoint = join(self._address, f"{'0' * next(self._zeros)}{self.port}")
            if pair is not None:
                is_quick = len(pairs) == 1 or (self._urgent and pair is pairs[0])
                wait = int(RECONNECT_MS.first) if is_quick else SPARE_RECONNECT_MS
                socket.setsockopt(zmq.RECONNECT_IVL, wait)
                socket.setsockopt(zmq.CURVE_SERVERKEY, pair.public)
                socket.setsockopt(zmq.CURVE_PUBLICKEY, pair.public)
                socket.setsockopt(zmq.CURVE_SECRETKEY, pair.private)
            socket.connect(endpoint)
            self._endpoints[pair] = endpoint


def split(endpoint: str) -> tuple[str, str]:
    """Host and port of an endpoint `tcp://…`."""
    host, _, port = endpoint.removeprefix("tcp://").rpartition(":")
    return host.removeprefix("[").removesuffix("]"), port


def join(host: str, port: str) -> str:
    """The endpoint of this host and port."""
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"
