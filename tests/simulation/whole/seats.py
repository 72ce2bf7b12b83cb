"""The worker and gateway processes of a node, and their restarts.

As with the supervisor, a worker has exited and its gossip process knows it before the next one starts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from connserver.cluster.activity_page import ActivityReader, Source, activity_page_path
from connserver.protocol.ids import GroupId
from connserver.runtime.process import FAULT_STATUS, MEMORY_LIMIT_STATUS, RESTART_STATUS
from gateway.connection.client_protocol import ClientProtocol
from gateway.server import Gateway
from partition.process.half_done import end_after_exceptions
from partition.worker import Worker
from tests.simulation.whole.processes import Process
from tests.simulation.whole.tcp import Connection

if TYPE_CHECKING:
    from tests.simulation.whole.world import WholeNode, WholeWorld

REAPED_S = (0.0005, 0.01)
STARTED_S = (0.01, 0.1)


class ProcessSeat(ABC):
    """A slot for one process of a node, which is restarted when it exits."""

    def __init__(self, world: WholeWorld, node: WholeNode, name: str) -> None:
        self._world, self._node = world, node
        self.name = name
        self.process: Process | None = None
        self._run_id = 0

    def start_if_empty(self) -> None:
        """Start the process unless it is running, as the supervisor does."""
        if self.process is None or not self.process.alive:
            self._run_id += 1
            run_id = self._run_id
            self._world.after(self._world.random.uniform(*STARTED_S), lambda: self._start(run_id))

    def _start(self, run_id: int) -> None:
        if run_id != self._run_id or (self.process is not None and self.process.alive):
            return
        process = self.process = Process(self._world, self._node, self.name, self._world.pid())
        process.run(lambda: self._run(process))

    @abstractmethod
    def _run(self, process: Process) -> None:
        """Run the startup code of the process."""


class Seat(ProcessSeat):
    """The worker process of one group on one node."""

    def __init__(self, world: WholeWorld, node: WholeNode, group: GroupId) -> None:
        super().__init__(world, node, f"worker-{node.name}-{int(group)}")
        self._group = int(group)
        self.worker: Worker | None = None

    @property
    def page(self) -> ActivityReader:
        """The memory that the worker shares with its gossip process."""
        options = self._world.settings.options("worker", self._node.name, "")
        return ActivityReader(activity_page_path(options.locations.node_dir(self._node.name), self._group))

    @property
    def source(self) -> Source | None:
        """What the last process was running when it crashed."""
        return self.page.source

    def is_this(self, pid: int) -> bool:
        """Return whether this is the current process."""
        return self.process is not None and self.process.alive and self.process.pid == pid

    @property
    def serving(self) -> bool:
        """Whether this is a serving primary, which nemeses look for."""
        return self._world.serves(self._node, GroupId(self._group))

    def _run(self, process: Process) -> None:
        options = self._world.settings.options("worker", self._node.name, self.name, self._group)
        process.exited = lambda status: self._ended(process, status)
        end_after_exceptions(process.loop, lambda: None)
        worker = self.worker = Worker(process.loop, options)
        worker.stopped.add_done_callback(lambda done: self._ended(process, done.result()))
        worker.start()

    def _ended(self, process: Process, status: int) -> None:
        self._world.note(f"{process.name} ended with {status}")
        asks_for_restart = status in (RESTART_STATUS, FAULT_STATUS, MEMORY_LIMIT_STATUS)
        self._world.coverage["worker_began_anew" if asks_for_restart else "worker_ended"] += 1
        if status and not asks_for_restart:
            self._world.checkers.violation(f"{process.name} ended with status {status}")
        self._over()

    def replace(self, why: str) -> None:
        """Kill the process; a new one follows."""
        if self.process is not None and self.process.alive:
            self._world.note(f"{self.process.name} killed: {why}")
            self._world.coverage[f"worker_{why}"] += 1
            self._over()

    def _over(self) -> None:
        assert self.process is not None
        self.process.die()
        pid = self.process.pid

        def reaped() -> None:
            self._world.with_replication(self._node, lambda logs, now: logs.exited(pid, now))
            self.start_if_empty()

        self._world.after(self._world.random.uniform(*REAPED_S), reaped)

    def kill(self) -> None:
        """Kill the worker with its node. It restarts when the node does."""
        self._run_id += 1
        if self.process is not None:
            self.process.die()

    def gossip_restarted(self) -> None:
        """Do nothing: the real worker detects the restart itself."""


class GatewaySeat(ProcessSeat):
    """The gateway of one node; its address stays the same."""

    def __init__(self, world: WholeWorld, node: WholeNode) -> None:
        super().__init__(world, node, f"gateway-{node.name}")
        self.gateway: Gateway | None = None
        self.connections: list[Connection] = []

    def _run(self, process: Process) -> None:
        options = self._world.settings.options("gateway", self._node.name, self.name, listen="127.0.0.1:9000")
        self.gateway = Gateway(process.loop, options)

    def kill(self, why: str) -> None:
        """Kill the gateway with SIGKILL, which resets its clients' connections."""
        if self.process is None or not self.process.alive:
            return
        self._world.note(f"{self.name} killed: {why}")
        self._world.coverage[f"gateway_killed_{why}"] += 1
        clients = self.gateway.clients.values() if self.gateway is not None else ()
        if any(client.binding is not None and client.binding.pending for client in clients):
            self._world.coverage["gateway_deaths_with_requests"] += 1
        self.process.die()
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.reset()
        self._world.after(0.2, self._restart)

    def _restart(self) -> None:
        if self._node.set is not None:
            self.start_if_empty()

    def dial(self, received: Callable[[bytes], None], lost: Callable[[], None]) -> Connection | None:
        """Connect a client. Return None if the connection is refused."""
        process, gateway = self.process, self.gateway
        if process is None or not process.alive or gateway is None:
            return None
        connection = Connection(process, received, lost)
        self.connections.append(connection)
        protocol: Any = ClientProtocol(gateway)
        connection.open(protocol)
        return connection
