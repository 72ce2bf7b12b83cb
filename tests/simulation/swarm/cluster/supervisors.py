"""Reports the workers' states to the gossip processes, which reloads and splits wait for."""

from __future__ import annotations

from typing import Any

from connserver.cluster.messages import ProcessRecord, ProcessTable
from gossip.workers.worker_processes import worker_name
from tests.simulation.whole.processes import Process
from tests.simulation.whole.world import WholeNode, WholeWorld

POLL_INTERVAL_S = 0.05
REPEAT_S = 2.0


class Supervisors:
    """The seats restart their processes themselves."""

    def __init__(self, world: WholeWorld) -> None:
        self._world = world
        self._statuses: dict[int, dict[str, Any]] = {}
        self._reported: dict[str, object] = {}
        self._poll()

    def on_status(self, options: object, status: dict[str, Any]) -> None:
        """Replaces `send_status`."""
        if "ready" in status or "waiting" in status:
            self._statuses[Process.current.pid] = status

    def _poll(self) -> None:
        self._world.after(POLL_INTERVAL_S, self._poll)
        for node in self._world.whole_nodes:
            rows = [self._describe(node, group) for group, seat in node.seats.items() if seat.process]
            report = node.run_id, rows, self._world.now // REPEAT_S
            if node.gossip is not None and report != self._reported.get(node.name):
                self._reported[node.name] = report
                node.gossip.supervisor_reports(ProcessTable(node.name, rows, {}))

    def _describe(self, node: WholeNode, group: int) -> ProcessRecord:
        process = node.seats[group].process
        status = self._statuses.get(process.pid, {}) if process.alive else {}
        return ProcessRecord(
            node=node.name,
            role="worker",
            name=worker_name(node.name, group),
            pid=process.pid,
            state="ready" if "ready" in status else "starting",
            restarts=0,
            endpoint=status.get("endpoint", ""),
            reason=status.get("waiting", ""),
            reason_code=status.get("code", ""),
        )
