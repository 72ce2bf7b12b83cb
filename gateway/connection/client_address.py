"""Determines a client's address, which a proxy may reveal late, and applies the limits on connections."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from ipaddress import ip_network
from typing import Final, Protocol

from connserver import telemetry
from connserver.util.addresses import is_limited
from gateway.admission import Admission, CountedClient
from gateway.connection.connection_machine import ConnectionMachine, overloaded
from gateway.connection.forwarded import unlisted
from gateway.connection_problems import ConnectionProblems

LOG_INTERVAL_S: Final = 60.0
LOCAL_PROXY_INTERVAL_S: Final = 3_600.0

_log = telemetry.get_logger(__name__)
_limit_log = telemetry.RateLimited(_log, per_s=1 / LOG_INTERVAL_S, burst=3)
_local_proxy_log = telemetry.RateLimited(_log, per_s=1 / LOCAL_PROXY_INTERVAL_S, burst=1)


class AddressHost(Protocol):
    """What a `ClientAddress` needs from the gateway."""

    loop: asyncio.AbstractEventLoop
    connection_problems: ConnectionProblems


class ClientAddress:
    """Keeps `machine.address` up to date, and refuses or aborts a connection that exceeds a limit."""

    __slots__ = ("_counted", "_gateway", "_is_unlisted_proxy", "_machine", "_transport")

    def __init__(
        self,
        gateway: AddressHost,
        transport: asyncio.Transport,
        machine: ConnectionMachine,
        counted: CountedClient,
    ) -> None:
        self._gateway = gateway
        self._transport = transport
        self._machine = machine
        self._counted = counted
        self._is_unlisted_proxy = False
        machine.address = counted.address()

    def admit(self) -> bool:
        """Count the new connection. Returns False if it was aborted."""
        return self._enforce(self._counted.admit())

    def settle(self) -> bool:
        """Accept the current address as final. Returns False if the connection was aborted."""
        return self._enforce(self._counted.settle())

    def release(self) -> None:
        """Stop counting the connection."""
        self._counted.release()

    def on_proxy_header(self, address: str | None) -> None:
        """Use the address in a PROXY header."""
        self._enforce(self._counted.proxied(address))
        self._machine.address = self._counted.address()

    def on_websocket_request(self, forwarded_for: Sequence[Sequence[str]], now: float) -> None:
        """Count the connection for the address in the forwarding headers of its WebSocket handshake."""
        self._enforce(self._counted.forwarded(forwarded_for))
        self.resolve(forwarded_for)
        if proxy := self._counted.crowded_proxy(forwarded_for):
            self._gateway.connection_problems.add("", unlisted(proxy), now)

    def resolve(self, forwarded_for: Sequence[Sequence[str]]) -> str:
        """Set and return the address of the client that sent a request with these forwarding headers."""
        address = self._machine.address = self._counted.address(forwarded_for)
        self._is_unlisted_proxy = self._counted.is_unlisted_proxy(forwarded_for)
        if self._is_unlisted_proxy and not is_limited(address):
            _report_local_proxy()
        return address

    def report_limit(self, setting: str) -> None:
        """Tell the operator that this client was refused because of a per-address limit."""
        problems, now = self._gateway.connection_problems, self._gateway.loop.time()
        _report_limit(
            problems, setting, self._machine.address, now, is_unlisted_proxy=self._is_unlisted_proxy
        )

    def _enforce(self, admission: Admission) -> bool:
        if admission is Admission.DROPPED:
            self._machine.closed()
            self._transport.abort()
            return False
        if admission is not Admission.ADMITTED:
            error = overloaded("this gateway has too many connections, in total or from this address")
            self._machine.refuse(error, but_resumes=admission is Admission.RESUMES)
        return True


def _report_limit(
    problems: ConnectionProblems, setting: str, address: str, now: float, *, is_unlisted_proxy: bool
) -> None:
    """Report that the limit `setting` has refused a client, without logging players' public addresses.

    Anyone can reach a limit, so it raises an alert only if the clients evidently come through a proxy.
    """
    if is_unlisted_proxy:
        problems.add("", unlisted(address), now)
        return
    origin = "one public address" if ip_network(address).is_global else address
    advice = (
        f"Clients from {origin} have reached `{setting}`. If that is your proxy or load balancer, add it to "
        "`trusted_proxies` under [gateway] in cluster.toml, and set `proxy_protocol` if it passes on plain "
        f"TCP. If so many players share an address, raise `{setting}` under [limits]."
    )
    _limit_log.warning("client.rate_limited", advice=advice)


def _report_local_proxy() -> None:
    """Warn about an untrusted proxy on this machine, whose clients escape the per-address limits."""
    advice = (
        "A proxy on this machine forwards clients, which therefore all have the loopback address and are not "
        'limited per address. Set `trusted_proxies = ["127.0.0.1", "::1"]` under [gateway] in cluster.toml, '
        "and run `cs-cluster apply`."
    )
    _local_proxy_log.warning("proxy.not_trusted", advice=advice)
