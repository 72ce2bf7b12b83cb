"""The supervisor's connections to this host's gossip processes and its `metrics` process.

It sends them the process table, and receives the placement of groups and requests to restart a node with new
settings. The module is imported only after the first processes have started, because importing ZeroMQ would
delay them.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from typing import Any, Final

from connserver import telemetry
from connserver.cluster.codec import decode, encode
from connserver.cluster.disk_usage import USAGE
from connserver.cluster.messages import GetRoutes, ProcessRecord, ProcessTable, RestartNode, Routes
from connserver.cluster.states import STORAGE, ProcessStateName, StorageStateName
from connserver.errors import WireError
from connserver.runtime.timers import until_next_multiple
from connserver.supervisor.interface.task_file import running_task
from connserver.supervisor.metrics.process import table_endpoint
from connserver.supervisor.plan import GroupNodes
from connserver.transport import sockets
from connserver.transport.driver import Flush, Port
lazy from connserver.config import ClusterConfig, Locations

RESEND_INTERVAL_S: Final = 2.0
"""The table is resent at this interval, so that a restarted gossip process receives it."""
CHANGE_DELAY_MS: Final = 20.0
"""Changes within this time are coalesced; a start causes about sixty. Each node of the host beyond the third
adds as much again, because it adds changes, rows and a receiver."""

ROUTES_REQUEST: Final = encode(GetRoutes(process="supervisor"))

STORAGE_STATES: Final[dict[ProcessStateName, StorageStateName]] = {"ready": "ok", "stopped": "unknown"}

log = telemetry.get_logger(__name__)


def storage_state(records: list[ProcessRecord]) -> dict[str, Any]:
    """The state of storage for `cs-cluster status` (ok, down or unknown), from the table of processes."""
    storage = next((record for record in records if record.role == STORAGE), None)
    if storage is None:
        return {"state": "unknown", "error": ""}
    otherwise: StorageStateName = "down" if storage.reason else "unknown"
    return {"state": STORAGE_STATES.get(storage.state, otherwise), "error": storage.reason}


class ProcessReporter:
    """Sends the process table to each local gossip process, on every change and every REPEAT_S.

    The supervisor sets `low_disk` and `low_memory` to the warnings from `shortages`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: ClusterConfig,
        locations: Locations,
        records: Callable[[], list[ProcessRecord]],
        on_placement: Callable[[GroupNodes], None],
        on_restart: Callable[[str], None],
    ) -> None:
        self._loop = loop
        self._records = records
        self._on_placement = on_placement
        self._on_restart = on_restart
        self.outdated: tuple[str, ...] = ()
        """Nodes that must restart for changed settings of this host."""
        self._host = socket.gethostname()
        self.low_disk = self.low_memory = self.replaced_library = ""
        self.usage: dict[str, object] = {}
        """The latest `HostUsage`, which the supervisor updates."""
        self._folder = locations.cluster_dir
        self._task = running_task(self._folder)
        self._context = sockets.context()
        identity = f"supervisor:{os.getpid()}".encode()
        endpoints = [locations.gossip_endpoint(node.name) for node in config.host_nodes]
        if config.metrics.listen:
            endpoints.append(table_endpoint(locations))
        self._ports = [
            Port(loop, sockets.dealer(self._context, identity, endpoint), self._receive)
            for endpoint in endpoints
        ]
        self._flush = Flush(loop, self._send, CHANGE_DELAY_MS * max(1, len(config.host_nodes) - 2))
        self._timer = loop.call_later(until_next_multiple(loop.time(), RESEND_INTERVAL_S), self._resend)

    def changed(self) -> None:
        """The table has changed: send it soon."""
        self._flush.mark()

    def poll_task(self) -> None:
        """Send the table soon if this host's task has advanced."""
        before = self._task
        self._task = running_task(self._folder)
        if self._task != before:
            self.changed()

    def close(self) -> None:
        """Close the sockets."""
        self._timer.cancel()
        for port in self._ports:
            port.close()
        self._ports.clear()
        self._context.term()

    def _resend(self) -> None:
        self._timer = self._loop.call_later(
            until_next_multiple(self._loop.time(), RESEND_INTERVAL_S), self._resend
        )
        self._send()

    def _send(self) -> None:
        records = self._records()
        storage = storage_state(records) | {USAGE: self.usage}
        outdated = [*self.outdated]
        table = encode(
            ProcessTable(
                host=self._host,
                processes=records,
                storage=storage,
                low_disk=self.low_disk,
                low_memory=self.low_memory,
                outdated=outdated,
                task=self._task,
                replaced_library=self.replaced_library,
            )
        )
        for port in self._ports:
            # If a gossip process cannot be reached, it gets the next table.
            port.send([table])
            port.send([ROUTES_REQUEST])

    def _receive(self, frames: list[bytes]) -> None:
        try:
            message = decode(frames[-1])
        except WireError as error:
            log.warning("link.message_refused", reason=str(error))
            return
        if isinstance(message, RestartNode):
            self._on_restart(message.node)
        placement = placement_of(message) if isinstance(message, Routes) else {}
        if placement:
            self._on_placement(placement)


def placement_of(routes: Routes) -> GroupNodes:
    """Return the nodes that need a worker for each group; empty until every group has been placed."""
    placement = {entry.group: frozenset(entry.replicas + entry.moving_to) for entry in routes.entries}
    placement |= {group: frozenset(nodes) for group, nodes in enumerate(routes.prepared, len(placement))}
    return placement if all(placement.values()) else {}
