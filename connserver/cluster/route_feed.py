"""Keeps a process's routing table up to date.

The feed subscribes to the gossip processes of all nodes, so that routes stay current if the local one
crashes. Routes published before a subscription is established are lost, so the feed also polls for the table,
with backoff, until the gossip processes on this host, or QUERIED_NODES of them, have published something.
Most processes are backups that need no routes. They do not subscribe, since every failover would wake them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import GetRoutes, RouteEntry, Routes
from connserver.cluster.routes import RouteTable
from connserver.errors import WireError
from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.util.backoff import Backoff
lazy from connserver.config import ClusterConfig, Locations

QUERY_DELAYS_S = Backoff(0.004, 1.0)
"""The delay between queries. It starts short because the first query is sent before the connection is ready.
"""
ROUTES_TOPIC = b"routes"
QUERIED_NODES = 3
"""How many gossip processes of its host a process asks. Each has the whole table, but some may be down."""


def queried_nodes(host_nodes: Sequence[str], process: str) -> Sequence[str]:
    """The nodes that a process asks for the table. The choice spreads the load over all of them."""
    if len(host_nodes) <= QUERIED_NODES:
        return host_nodes
    return Random(process).sample(host_nodes, QUERIED_NODES)


class RouteReader:
    """Decodes routing tables, and caches recent ones because gossip processes republish them unchanged."""

    def __init__(self, senders: int) -> None:
        self._senders = senders
        self._recent: dict[bytes, Routes] = {}

    def read(self, data: bytes) -> Routes | None:
        """Decode a routing table; return None if the data is anything else."""
        routes = self._recent.get(data)
        if routes is not None:
            return routes
        try:
            routes = decode(data)
        except WireError:
            return None
        if not isinstance(routes, Routes):
            return None
        if len(self._recent) >= self._senders:
            del self._recent[next(iter(self._recent))]
        self._recent[data] = routes
        return routes


class TablePolling:
    """Decides how long to poll for the routing table. `nodes` are the nodes on this host."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self._missing = set(nodes)
        """The nodes from which nothing has arrived through a subscription yet."""
        self._max_missing = max(0, len(self._missing) - QUERIED_NODES)
        self._sent = 0

    def subscribed(self, node: str) -> None:
        """Record that the subscription to this node works, because a message has arrived on it."""
        self._missing.discard(node)

    def are_complete(self, table: RouteTable) -> bool:
        """Whether the table is complete, and all later changes arrive through subscriptions."""
        return table.complete and len(self._missing) <= self._max_missing

    def next_delay_s(self) -> float:
        """Seconds until the next query."""
        self._sent += 1
        return QUERY_DELAYS_S.delay(self._sent)


class RouteFeed:
    """The routing table of a process; calls `on_change(entries)` when it changes.

    It subscribes at `listen`, or at the first call of `entry`, until `close`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        config: ClusterConfig,
        locations: Locations,
        process: str,
        identity: bytes,
        on_change: Callable[[list[RouteEntry]], None],
    ) -> None:
        self._loop = loop
        self._context = context
        self._config = config
        self._locations = locations
        self._process = process
        self._identity = identity
        self._on_change = on_change
        self._digest = config.digest
        self._ports: list[Port] = []
        """A subscription to each node; empty while the feed is not listening."""
        self._query_ports: list[Port] = []
        self._timer: asyncio.Handle | None = None
        self._reset()

    def _reset(self) -> None:
        self._table = RouteTable(self._digest, self._config.cluster.partition_groups)
        self._reader = RouteReader(2 * len(self._config.nodes))
        self._queries = TablePolling(node.name for node in self._config.host_nodes)

    def listen(self) -> None:
        """Subscribe, unless already subscribed."""
        if self._ports:
            return
        for node in self._config.nodes:
            endpoint = self._locations.publish_endpoint(node.name)
            socket = sockets.subscriber(self._context, endpoint, [ROUTES_TOPIC])
            self._ports.append(Port(self._loop, socket, partial(self._on_published, node.name)))
        for name in queried_nodes([node.name for node in self._config.host_nodes], self._process):
            endpoint = self._locations.gossip_endpoint(name)
            socket = sockets.dealer(self._context, self._identity, endpoint)
            self._query_ports.append(Port(self._loop, socket, self._on_table))
        self._timer = self._loop.call_soon(self._send_queries)

    def entry(self, group: int) -> RouteEntry | None:
        """Return a group's route, or None if it is unknown. `on_change` reports it when it arrives."""
        self.listen()
        return self._table.entry(group)

    def ask(self) -> None:
        """Request the table once.

        Only one node publishes each change, so the change is missed while the subscription to that node is
        down, for example just after its restart.
        """
        for port in self._query_ports:
            port.send([encode(GetRoutes(self._process))])

    def close(self) -> None:
        """Unsubscribe and forget the table."""
        if self._timer is not None:
            self._timer.cancel()
        for port in [*self._ports, *self._query_ports]:
            port.close()
        self._ports.clear()
        self._query_ports.clear()
        self._reset()

    def _send_queries(self) -> None:
        if self._queries.are_complete(self._table):
            return
        self.ask()
        self._timer = self._loop.call_later(self._queries.next_delay_s(), self._send_queries)

    def _on_published(self, node: str, frames: list[bytes]) -> None:
        if len(frames) == 2:  # the topic and the table
            self._queries.subscribed(node)
            self._merge(frames[1])

    def _on_table(self, frames: list[bytes]) -> None:
        self._merge(frames[-1])

    def _merge(self, data: bytes) -> None:
        routes = self._reader.read(data)
        if routes is not None:
            changed = self._table.merge(routes, time.monotonic())
            if changed:
                self._on_change(changed)
