"""Reports to a gossip process every second (every two while idle), and passes its replies to the gateway.

A node's gateway reports to that node's gossip process. A gateway that has joined from another machine reports
to any node, and switches to the next one if the current one is silent.
"""

from __future__ import annotations

import asyncio
from itertools import cycle
from typing import Final, Protocol

from connserver import telemetry
from connserver.cluster.codec import decode, encode
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Configuration, GatewayAdvice, GatewayReport, GetConfiguration
from connserver.cluster.release import release
from connserver.errors import WireError
from connserver.runtime.process import ProcessOptions
from connserver.runtime.timers import until_next_multiple
from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.sockets import Context

FIRST_REPORT_S: Final = 0.1
"""Delay before the first report, to allow for connecting. `cs-cluster up --detach` waits for it."""
REPORT_S: Final = 1.0
IDLE_REPORT_S: Final = 2.0
"""Report interval while the gateway is idle."""
COALESCE_S: Final = 0.05
MAX_UNANSWERED_REPORTS: Final = 3
"""A joined gateway tries the next node after this many unanswered reports."""

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log)


class GossipOwner(Protocol):
    """The gateway, as this link uses it."""

    def report(self) -> GatewayReport:
        """The report that is due."""

    @property
    def is_idle(self) -> bool:
        """Whether there was nothing new in the last report, and no problem."""

    def advised(self, advice: GatewayAdvice) -> None:
        """The answer to a report."""

    def configured(self, configuration: Configuration) -> None:
        """The answer to `request_configuration`."""


class GossipLink:
    """The connection to one gossip process; `identity` is that of the gateway."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: Context,
        options: ProcessOptions,
        identity: bytes,
        owner: GossipOwner,
    ) -> None:
        names = [node.name for node in options.config.nodes] if options.joined else [options.node]
        first = names.index(options.node)
        self._nodes = cycle(names[first:] + names[:first])
        self._may_change = len(names) > 1
        self._loop = loop
        self._context = context
        self._locations = options.locations
        self._identity = identity
        self._owner = owner
        self._unanswered = 0
        self._connect()
        self._timer = loop.call_later(FIRST_REPORT_S, self._report)

    def report_soon(self) -> None:
        """Report a change early. Changes within COALESCE_S are coalesced into one report."""
        if self._timer.when() > self._loop.time() + COALESCE_S:
            self._timer.cancel()
            self._timer = self._loop.call_later(COALESCE_S, self._report)

    def request_configuration(self) -> None:
        """Ask the node for its configuration and secret files. Only gateways that have joined get them."""
        self._port.send([encode(GetConfiguration(release(), KNOWN))])

    def close(self) -> None:
        """Close the socket."""
        self._timer.cancel()
        self._port.close()

    def _connect(self) -> None:
        endpoint = self._locations.gossip_endpoint(next(self._nodes))
        socket = sockets.dealer(self._context, self._identity, endpoint)
        self._port = Port(self._loop, socket, self._receive)

    def _report(self) -> None:
        if self._may_change and self._unanswered >= MAX_UNANSWERED_REPORTS:
            self._port.close()
            self._unanswered = 0
            self._connect()
        self._unanswered += 1
        self._port.send([encode(self._owner.report())])
        interval_s = IDLE_REPORT_S if self._owner.is_idle else REPORT_S
        self._timer = self._loop.call_later(until_next_multiple(self._loop.time(), interval_s), self._report)

    def _receive(self, frames: list[bytes]) -> None:
        try:
            message = decode(frames[-1])
        except WireError as error:
            limited_log.error("gossip.unreadable", reason=str(error))
            return
        if isinstance(message, GatewayAdvice):
            self._unanswered = 0
            self._owner.advised(message)
        elif isinstance(message, Configuration):
            self._owner.configured(message)
