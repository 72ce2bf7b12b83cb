"""Connects the real `Admin` to the simulated gossip processes. Only scripts can use it."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import AdminReply, AdminRequest
from connserver.errors import OUTCOME_UNKNOWN, ClusterError, OutcomeUnknown
from connserver.transport import sockets
from connserver.transport.driver import Port
from tests.simulation.swarm.cluster.scripts import Scripts
from tests.simulation.whole.processes import Process
from tests.simulation.whole.world import WholeWorld

MAX_TIMEOUT_S = 3.0
"""Some commands would wait minutes for a reply that a broken connection has lost."""
NOT_RUNNING = "the cluster is not running on this host"


class OperatorConnection:
    """Replaces the connection of an `Admin`. Each request has a socket of its own."""

    def __init__(self, world: WholeWorld, scripts: Scripts) -> None:
        self._world = world
        self._scripts = scripts

    def close(self) -> None:
        pass

    def exchange(self, command: str, arguments: dict[str, Any], timeout_s: float) -> AdminReply:
        node = next((node for node in self._world.whole_nodes if node.gossip), None)
        if node is None:
            raise ClusterError(NOT_RUNNING)
        gossip = node.gossip.process
        endpoint = self._world.settings.options("", node.name, "").locations.gossip_endpoint(node.name)
        socket = sockets.dealer(sockets.context(), b"cli:%d" % self._world.pid(), endpoint)
        unsent = [encode(AdminRequest(1, command, arguments))]
        replies: list[list[bytes]] = []

        def is_over() -> bool:
            if unsent and port.send([*unsent]) is sockets.SendResult.YES:
                unsent.clear()
            return bool(replies) or not gossip.alive

        with closing(Port(self._scripts.process.loop, socket, replies.append)) as port:
            self._scripts.wait(is_over, min(timeout_s, MAX_TIMEOUT_S), every_s=0.002)
        if not replies:
            raise OutcomeUnknown(f"no reply to `{command}`; {OUTCOME_UNKNOWN}")
        return decode(replies[0][-1])


class TracedProgress:
    """A `Progress` that writes to the trace."""

    def say(self, line: str) -> None:
        Process.current.world.note(f"PROGRESS {line}")

    show = say
