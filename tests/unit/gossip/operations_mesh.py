"""A mesh with supervisors, settings and workers that can split, in which long operations run to their end."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from connserver.cluster.admin_api.recovery import GroupArchive
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import (
    AdminReply,
    AdminRequest,
    OperationRecord,
    ProcessRecord,
    ProcessTable,
    RestartNode,
)
from connserver.config import ClusterConfig, NodeConfig
from connserver.config.active_settings import begin
from connserver.config.shared import nodes_in, read_at_start, shared_text, with_shared
from connserver.errors import AwaitingSplit
from connserver.limits import Limits
from connserver.protocol.ids import SPLIT_ERA, split_base_op
from gossip.settings.tracker import StartupSettings
from tests.simulation.cloning import built_once
from tests.support.cluster_state import group_archive
from tests.unit.gossip.mesh import Mesh
from tests.unit.gossip.mesh_host import Host
from tests.unit.gossip.model_worker import ModelWorker

SUPERVISOR = b"supervisor:1"
STEP_S, LOAD_S, STOP_S, TIMEOUT_S = 0.1, 0.5, 0.3, 60.0
NODES = ("n1", "n2", "n3")


def settings(*names: str, removing: str = "", draining: str = "", burst: int = 1) -> str:
    """Return the shared settings of a cluster with these nodes."""
    nodes = (
        NodeConfig(name=name, leaving=name in (removing, draining), removing=name == removing)
        for name in names
    )
    return shared_text(ClusterConfig(nodes=tuple(nodes), limits=Limits(burst=burst)))


@cache
def _read_at_start(text: str) -> str:
    return read_at_start(with_shared(ClusterConfig(), text))


class OperationsMesh(Mesh):
    """A serving cluster that has one group at first.

    `reserved` and `firsts` stand for what the log of group 0 says about splits, and `split_requests` counts
    the attempts at one. `storage` is the state that primaries report, and `tasks` what supervisors report.
    """

    def __init__(self, names: tuple[str, ...] = NODES) -> None:
        super().__init__(names, groups=1)
        self.reserved: list[int] = []
        self.firsts: list[int] = []
        self.split_requests = 0
        self.split_error = ""
        self.storage = "ok"
        self.tasks: dict[str, OperationRecord] = {}
        self.worker_operations: list[OperationRecord] = []
        self._files = dict.fromkeys(names, settings(*names))
        self._last_pid = 1
        self._starts_at: dict[str, float] = {}
        self._loaded_at: dict[int, float] = {}
        self._requests: list[tuple[str, bytes, AdminRequest]] = []
        self.start()
        self.until(lambda: self.is_idle and all(host.disk.settings.in_force.number for host in self.running))

    @property
    def running(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.node is not None]

    @property
    def is_idle(self) -> bool:
        """Whether all groups are served and no operation is in progress, on every node."""
        statuses = [self.status(host.name) for host in self.running]
        are_served = all(group["state"] == "ready" for status in statuses for group in status["groups"])
        return are_served and not self._starts_at and not any(status["operations"] for status in statuses)

    def state(self, group: int) -> GroupArchive:
        """The archive has a new group from the moment of its split."""
        return group_archive(era=1, view=0, op=split_base_op(group) if self.firsts else 0)

    def status(self, name: str = "") -> dict[str, Any]:
        """The status on a node, by default the first that runs."""
        status: dict[str, Any] = self.result(name or self.running[0].name, "status", verbose=True)
        return status

    def operations(self, name: str = "") -> dict[str, dict[str, Any]]:
        """The operations in progress by kind."""
        return {each["kind"]: each for each in self.status(name)["operations"]}

    def propose(self, text: str) -> None:
        """Change the settings, as a command does before it is interrupted."""
        host = self.running[0]
        self.result(host.name, "settings.propose", text=text, number=host.disk.settings.in_force.number)

    def start_machine(self, name: str) -> None:
        """Start a new machine with the active settings."""
        self._files[name] = self.running[0].disk.settings.in_force.text
        self.add_machine(name, name)
        self.start(name)

    def crash(self, *names: str, for_s: float = 1.0) -> None:
        """Cut the power of these machines for some time."""
        for name in names:
            self.kill(name)
            self._starts_at[name] = self.now + for_s

    def until(self, condition: Callable[[], object], step_s: float = STEP_S) -> None:
        """Let time pass until the condition holds."""
        for _ in range(round(TIMEOUT_S / step_s)):
            self._supervise_all()
            if condition():
                return
            self.run(step_s)
        raise AssertionError([self.status()[key] for key in ("operations", "alerts", "groups")])

    def until_step(self, kind: str, step: int) -> None:
        """Let time pass until `status` shows this step, which may be brief."""
        self.until(lambda: self.running and self.operations().get(kind, {}).get("step") == step, STEP_S / 5)

    def pass_time(self, seconds: float) -> None:
        end = self.now + seconds
        self.until(lambda: self.now >= end)

    # --- supervisors and workers ---

    def start(self, *names: str) -> None:
        for name in names or self.names:
            host = self.hosts[name]
            host.disk.settings = begin({name: host.disk.settings}, self._files[name], is_alone=False)[name]
            host.level, host.names = KNOWN, nodes_in(host.disk.settings.text or self._files[name])
            super().start(name)

    def _started_with(self, host: Host) -> StartupSettings:
        text = host.disk.settings.text or self._files[host.name]
        return StartupSettings(
            host.disk.settings, text, lambda other: _read_at_start(other) == _read_at_start(text)
        )

    def _send_worker(self, host: Host, identity: bytes, message: Any) -> None:
        if isinstance(message, AdminRequest):
            self._requests.append((host.name, identity, message))
        super()._send_worker(host, identity, message)

    def _supervise_all(self) -> None:
        for name in [name for name, at in self._starts_at.items() if at <= self.now]:
            del self._starts_at[name]
            if not self.hosts[name].disk.settings.is_removed:
                self.start(name)
        for host in self.running:
            self._supervise(host)
        requests, self._requests = self._requests, []
        for name, identity, request in requests:
            if identity in self.hosts[name].workers:
                self.local(name, identity, self._execute(request))

    def _execute(self, request: AdminRequest) -> AdminReply:
        if request.command == "worker.reserve":
            self.reserved = request.arguments["firsts"]
            return AdminReply(request.number, {}, "")
        assert request.command == "worker.divide" and request.arguments["firsts"] == self.reserved
        self.split_requests += 1
        if not self.split_error:
            self.firsts = self.reserved
            self._loaded_at = dict.fromkeys(self._loaded_at, self.now + LOAD_S)
        return AdminReply(request.number, {"group": 1}, self.split_error)

    def _supervise(self, host: Host) -> None:
        name, routes = host.name, host.machine.admin_answers.routes
        if any(isinstance(message, RestartNode) for message in host.inbox.pop(SUPERVISOR, [])):
            self.perform(name, host.machine.stopping(self.now))
            self.crash(name, for_s=STOP_S)
            return
        rows = [ProcessRecord(name, "gossip", f"g-{name}", 1, "ready", 0, "", "")]
        rows += self._storage_rows(host)
        placed = [*(entry.replicas + entry.moving_to for entry in routes.entries), *routes.prepared]
        for group, nodes in enumerate(placed):
            worker = next((each for each in host.workers.values() if each.group == group), None)
            if worker is not None and (worker.ended or name not in nodes):
                self.crash_worker(name, worker.pid)
            elif name in nodes:
                rows.append(self._run_worker(host, worker or self._new_worker(name, group)))
        self.local(
            name, SUPERVISOR, ProcessTable(name, rows, self._storage_state(host), task=self.tasks.get(name))
        )

    def _storage_state(self, host: Host) -> dict[str, object]:
        return {}

    def _storage_rows(self, host: Host) -> list[ProcessRecord]:
        return []

    def _new_worker(self, name: str, group: int) -> ModelWorker:
        self._last_pid += 1
        worker = ModelWorker(group, self._last_pid, f"tcp://{name}:{9402 + group}", self.now, loaded=False)
        if group:
            worker.era, worker.applied = SPLIT_ERA, split_base_op(group)
        self._loaded_at[worker.pid] = self.now + LOAD_S
        return self.start_worker(name, worker)

    def _applied(self, name: str, worker: ModelWorker) -> int:
        return worker.applied

    def _run_worker(self, host: Host, worker: ModelWorker) -> ProcessRecord:
        name, group, reason = host.name, worker.group, ""
        if not worker.loaded and self._loaded_at[worker.pid] <= self.now:
            if group and not self.firsts:
                reason = str(AwaitingSplit(0))
            else:
                self.local(name, worker.identity, worker.load())
        if worker.loaded:
            facts: dict[str, Any] = {"groups": self.firsts, "reserved": [] if group else self.reserved}
            facts |= {"storage": self.storage, "operations": self.worker_operations}
        else:
            facts = {"is_loading": True, "storage": "standby"}
        self.report(name, worker.identity, self._applied(name, worker), 0, **facts)
        state = "ready" if worker.loaded else "starting"
        code = AwaitingSplit.code if reason else ""
        return ProcessRecord(
            name, "worker", f"w-{name}-{group}", worker.pid, state, 0, "", reason, reason_code=code
        )


@built_once
def idle_mesh() -> OperationsMesh:
    """Three nodes that serve one group, with no operation in progress."""
    return OperationsMesh()
