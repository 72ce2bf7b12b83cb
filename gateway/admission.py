"""Limits for clients: connections per gateway and per address, messages and bytes per second.

A client that sends too fast is slowed down by pausing its reads; it is not disconnected. Everything here is
pure; times are in seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from ipaddress import IPv6Address, IPv6Network, ip_address
from typing import Final

from msgspec import Struct

from connserver.limits import Limits
from connserver.util.addresses import is_limited
from gateway.connection.forwarded import TrustedProxies, address_of, is_same

MAX_REFUSED_CONNECTIONS: Final = 256
"""Connections above a limit that still get an error message before they are closed. Any more are closed at
once."""

UNATTRIBUTED: Final = "0.0.0.0"  # nothing listens on it
"""The address of clients for which a trusted proxy on this machine names no other. With the proxy's address
they would escape the limits, and a client can cause that with a forwarding header of its own."""

IPV6_SITE_BITS: Final = 64
"""Connections of one IPv6 /64 are counted together, because one subscriber gets at least a /64."""


class ClientRates(Struct, frozen=True):
    """How much a client may send per second. `burst` is the size of the token buckets, in seconds."""

    messages_per_s: float
    bytes_per_s: float
    burst: float

    @staticmethod
    def of(limits: Limits) -> ClientRates:
        return ClientRates(limits.messages_per_s, limits.bytes_per_s, limits.burst)


class Allowance:
    """The token buckets of one client, for messages and for bytes.

    Bytes may become negative, because they are subtracted after they were read. `bytes_factor` multiplies
    their rate and their burst.
    """

    __slots__ = ("bytes", "bytes_factor", "messages", "refilled_at")

    def __init__(self, rates: ClientRates, now: float) -> None:
        self.messages = rates.messages_per_s * rates.burst
        self.bytes = rates.bytes_per_s * rates.burst
        self.bytes_factor = 1
        self.refilled_at = now

    def refill(self, rates: ClientRates, now: float) -> None:
        """Add the tokens of the time since the last refill, up to the burst."""
        passed = now - self.refilled_at
        if passed <= 0:
            return
        self.refilled_at = now
        self.messages = min(self.messages + passed * rates.messages_per_s, rates.messages_per_s * rates.burst)
        bytes_per_s = rates.bytes_per_s * self.bytes_factor
        self.bytes = min(self.bytes + passed * bytes_per_s, bytes_per_s * rates.burst)

    def wait_s(self, rates: ClientRates) -> float:
        """Seconds until the next message may be processed; 0 if it may be now."""
        wait = -self.bytes / (rates.bytes_per_s * self.bytes_factor) if self.bytes < 0 else 0.0
        if self.messages < 1:
            wait = max(wait, (1 - self.messages) / rates.messages_per_s)
        return wait


class Admission(Enum):
    """What happens to a new connection."""

    ADMITTED = "admitted"
    RESUMES = "admitted if it resumes a session"
    REFUSED = "gets an error message, then is closed"
    DROPPED = "closed at once"


class ConnectionCounts:
    """Counts the connections of this gateway, in total and per address."""

    __slots__ = ("_by_address", "_limits", "total")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._by_address: dict[str, int] = {}
        self.total = 0

    def admit(self, address: str) -> Admission:
        """Decide on a new connection, and count it unless it is dropped. `address` comes from `address_key`.

        An address may have twice the configured number of connections if the extra ones resume sessions: all
        players behind one address may arrive here when their gateway crashes.
        """
        per_address_limit = self._limits.connections_per_address
        from_address = self._by_address.get(address, 0) + 1  # both counts include the new connection
        total = self.total + 1
        excess = max(total - self._limits.connections, from_address - 2 * per_address_limit)
        if excess > MAX_REFUSED_CONNECTIONS:
            return Admission.DROPPED
        self._by_address[address] = from_address
        self.total = total
        if excess > 0:
            return Admission.REFUSED
        if from_address > per_address_limit:
            return Admission.RESUMES
        return Admission.ADMITTED

    def release(self, address: str) -> None:
        """Remove a counted connection that has ended."""
        self.total -= 1
        left = self._by_address[address] - 1
        if left:
            self._by_address[address] = left
        else:
            del self._by_address[address]

    def check_invariants(self) -> None:
        """The total is the sum over all addresses, and no address has a count of 0."""
        assert self.total == sum(self._by_address.values())
        assert all(count > 0 for count in self._by_address.values())


class CountedClient:
    """One connection, counted against its client's address.

    All connections through a proxy share the proxy's address, so each is counted on its own until a PROXY
    header or the headers of a WebSocket request identify the client.
    """

    __slots__ = ("_counts", "_is_crowded", "_is_known", "_key", "_peer", "_proxies", "_sender", "has_header")

    def __init__(
        self,
        counts: ConnectionCounts,
        proxies: TrustedProxies,
        peer: str,
        number: int,
        *,
        proxy_protocol: bool,
    ) -> None:
        self._counts = counts
        self._proxies = proxies
        self._sender = peer
        """The sender of the forwarding headers: the socket's peer, or the address in the PROXY header."""
        self._peer = peer
        """The client's address, as far as it is known."""
        is_trusted_proxy = peer in proxies
        may_be_proxy = is_trusted_proxy or not proxies  # without a list, every peer is taken for a proxy
        self.has_header = proxy_protocol and may_be_proxy
        """Whether the connection must begin with a PROXY header."""
        self._is_known = not self.has_header and not is_trusted_proxy
        """Whether `_peer` is final."""
        self._key = address_key(peer) if self._is_known else f"#{number}"
        """Under which the connection is counted. It is empty once that was dropped or has ended."""
        self._is_crowded = False
        """Whether the address has too many connections."""

    def admit(self) -> Admission:
        """Decide on the new connection. While its client is unknown, it is either dropped or admitted."""
        admission = self._counts.admit(self._key)
        self._is_crowded = admission is Admission.RESUMES
        if admission is Admission.DROPPED:
            self._key = ""
            return admission
        if not self._is_known:
            return Admission.ADMITTED  # `settle` decides again
        return admission

    def proxied(self, address: str | None) -> Admission:
        """Use the address in a PROXY header. None means that the proxy itself is the client."""
        self._peer = self._sender = address or self._peer
        if self._peer in self._proxies:
            return Admission.ADMITTED  # it is a chain of proxies, and a forwarding header may name the client
        return self.settle()

    def forwarded(self, clients: Iterable[Sequence[str]]) -> Admission:
        """Use the forwarding headers of a WebSocket request; see `TrustedProxies.client`."""
        if not self._is_known:
            self._peer = self._proxies.client(self._peer, clients)
        return self.settle()

    def address(self, clients: Sequence[Sequence[str]] = ()) -> str:
        """The `address_key` of the client that sent a request with these forwarding headers.

        A proxy can send the requests of different clients over one connection, so each has its own address.
        """
        address = address_key(self._proxies.client(self._sender, clients))
        is_proxied = bool(clients) and self._sender in self._proxies
        if is_proxied and not is_limited(address):
            return UNATTRIBUTED
        return address

    def is_unlisted_proxy(self, clients: Iterable[Sequence[str]]) -> bool:
        """Whether these forwarding headers name other clients, but come from a peer that is not trusted."""
        names_others = any(not is_same(address_of(nodes[0]), self._sender) for nodes in clients)
        return names_others and self._sender not in self._proxies

    def crowded_proxy(self, clients: Iterable[Sequence[str]]) -> str:
        """The address that this connection counts against, if it has too many connections and these headers
        show that it is a proxy's. Otherwise an empty string.
        """
        is_proxy = any(not is_same(address_of(nodes[0]), self._peer) for nodes in clients)
        return self._peer if self._is_crowded and is_proxy else ""

    def settle(self) -> Admission:
        """Treat the current address as final, and decide on the connection unless that has been done."""
        if self._is_known or not self._key:
            return Admission.ADMITTED
        self._is_known = True
        self._counts.release(self._key)
        self._key = address_key(self._peer)
        return self.admit()

    def release(self) -> None:
        """The connection has ended."""
        if self._key:
            self._counts.release(self._key)
            self._key = ""


def address_key(host: str) -> str:
    """The key under which connections of a host are counted: its address, or the /64 of an IPv6 address."""
    if ":" not in host:
        return host
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if not isinstance(address, IPv6Address):
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(IPv6Network((int(address), IPV6_SITE_BITS), strict=False))
