"""A primary that sends heartbeats but cannot work hands over, if a backup's node is known to be better."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import permutations

import pytest

from connserver.cluster.admin_api.recovery import ArchiveFailed, GroupArchive, Pending
from connserver.cluster.messages import GatewayReport
from connserver.protocol.records import replace
from gossip.consensus.replica_state import ReplicaTiming
from gossip.routing import partial_outages
from gossip.routing.checks import Probes
from tests.support.cluster_state import group_archive
from tests.unit.gossip.mesh import Mesh
from tests.unit.gossip.mesh_host import Host
from tests.unit.gossip.model_worker import ModelWorker

NODES = ("n1", "n2", "n3")
UNMOVED = ["n1", "n2"]


@dataclass
class Machine:
    """The faults of one machine. `waiting` is the share of the time that its primaries wait for a core."""

    has_storage: bool = True
    blocked: set[str] = field(default_factory=set)
    has_gateway: bool = True
    is_gateway_broken: bool = False
    waiting: float = 0.0
    is_suspended: bool = False
    idle_cores: float = 1.0
    waited_s: dict[int, float] = field(default_factory=dict)
    probes: int = 0
    reads: int = 0

    def state(self, group: int) -> GroupArchive | Pending | ArchiveFailed:
        self.probes, self.reads = self.probes + 1, self.reads + 1
        if self.reads % 3:
            return Pending()
        return group_archive(era=1, view=0, op=0) if self.has_storage else ArchiveFailed("timeout")


class Cluster(Mesh):
    """Two groups, whose workers and gateways report what follows from the faults of `machines`."""

    def __init__(self) -> None:
        super().__init__(groups=2)
        self.machines = {name: Machine() for name in NODES}
        self.log_timing = ReplicaTiming(tick_ms=100, heartbeat_ms=500, suspicion_ms=2000)
        self.start()
        self.run(1.0)
        for group in range(2):
            for name in NODES:
                self.start_worker(name, ModelWorker(group, 10 + group, f"tcp://{name}:1", self.now))
        assert self.play(2) == UNMOVED

    def surroundings(self, host: Host) -> tuple[Machine, Probes]:
        machine = self.machines[host.name]

        def connect(endpoint: str) -> str | None:
            machine.probes += 1
            return None if int(self.now) % 3 == 0 else "timeout" * (endpoint[6:8] in machine.blocked)

        return machine, Probes(
            connect,
            lambda pid: (machine.waited_s.get(pid, 0.0), machine.is_suspended),
            lambda: machine.idle_cores * self.now,
        )

    def play(self, seconds: int = 20) -> list[str]:
        """Let time pass, and return the primaries."""
        for _ in range(seconds):
            for name, machine in self.machines.items():
                self._report(name, machine)
            self.run(1.0)
        assert not any(worker.ended for host in self.hosts.values() for worker in host.workers.values())
        return [self.route("n1", group).node for group in range(2)]

    def _report(self, name: str, machine: Machine) -> None:
        missing = [group for group in range(2) if self.route(name, group).node in machine.blocked]
        if machine.has_gateway:
            report = GatewayReport("gw", 70, "", 0, 0, [0, 1] if machine.is_gateway_broken else missing)
            self.local(name, b"gateway:gw:ab", report)
        for worker in self.hosts[name].workers.values():
            if worker.grant:
                machine.waited_s[worker.pid] = machine.waited_s.get(worker.pid, 0.0) + machine.waiting
                storage = "ok" if machine.has_storage else "down"
                self.report(
                    name,
                    worker.identity,
                    0,
                    0,
                    storage=storage,
                    missing=[] if machine.has_gateway else missing,
                )
            else:
                self.report(name, worker.identity, 0, 0, storage="standby")

    def set(self, names: str, **faults: object) -> None:
        for name in names.split():
            vars(self.machines[name]).update(faults)

    @property
    def handoffs(self) -> int:
        return sum(note.event == "group.moved" for host in self.hosts.values() for note in host.notes)


@pytest.mark.slow
@pytest.mark.ci
@pytest.mark.parametrize(
    ("names", "faults", "reason"),
    [
        ("n1", {"has_storage": False}, "cannot reach PostgreSQL"),
        ("n2 n3", {"blocked": {"n1"}}, "are blocked"),
        ("n3", {"blocked": {"n1"}}, "are blocked"),
        ("n2 n3", {"blocked": {"n1"}, "has_gateway": False}, "are blocked"),
        ("n1", {"blocked": {"n2", "n3"}, "has_gateway": False}, "are blocked"),
        ("n1", {"waiting": 0.95}, "starved of CPU"),
    ],
)
def test_the_primary_moves_once_and_an_alert_lasts_as_long_as_the_cause(
    monkeypatch: pytest.MonkeyPatch, names: str, faults: dict[str, object], reason: str
) -> None:
    cluster = Cluster()
    cluster.set(names, **faults)
    assert cluster.play(25) == ["n2", "n2"]
    (alert,) = cluster.alerts("n3")
    assert alert.startswith("Node n1 has handed groups 0 to other nodes") and reason in alert
    monkeypatch.setattr(partial_outages, "STARVED_MEMORY_S", 5.0)
    cluster.set(names, **vars(Machine()))
    assert cluster.play(8) == ["n2", "n2"] and cluster.handoffs == 1
    assert cluster.alerts("n3") == []
    cluster.set("n1 n2 n3", probes=0)
    cluster.play(2)
    assert not any(machine.probes for machine in cluster.machines.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    [
        lambda cluster: cluster.set("n1 n2 n3", has_storage=False),
        lambda cluster: cluster.set("n1 n2 n3", waiting=0.95, idle_cores=0.1),
        lambda cluster: cluster.set("n1 n2 n3", is_suspended=True),
        lambda cluster: cluster.set("n1", waiting=0.5, idle_cores=0.0),
        lambda cluster: cluster.set("n3", is_gateway_broken=True),
        lambda cluster: cluster.set("n1 n2 n3", is_gateway_broken=True),
        lambda cluster: cluster.set("n3", blocked={"n1", "n2"}),
        lambda cluster: [cluster.machines[one].blocked.add(other) for one, other in permutations(NODES, 2)],
    ],
    ids=["postgres", "overload", "suspended", "busy", "gateway", "silent-workers", "egress", "all-ports"],
)
def test_nothing_moves_if_no_node_is_better(fault: Callable[[Cluster], object]) -> None:
    cluster = Cluster()
    fault(cluster)
    cluster.play()
    for name in reversed(NODES):  # the nodes notice the end at different times
        cluster.set(name, **vars(Machine()))
        cluster.play(3)
    assert cluster.handoffs == 0


@pytest.mark.slow
def test_the_group_goes_to_the_only_node_that_can_do_the_work() -> None:
    cluster = Cluster()
    cluster.set("n1 n2", has_storage=False)
    assert cluster.play() == ["n3", "n3"] and cluster.handoffs == 2


@pytest.mark.slow
def test_different_faults_do_not_move_a_group_in_a_circle() -> None:
    cluster = Cluster()
    cluster.set("n2", blocked={"n1"}, has_storage=False)
    cluster.set("n3", blocked={"n1"}, is_suspended=True)
    assert cluster.play(60) == ["n3", "n3"] and cluster.handoffs == 2


@pytest.mark.slow
def test_starvation_that_follows_the_primary_never_moves_it_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_outages, "STARVED_MEMORY_S", 15.0)
    cluster = Cluster()
    cluster.set("n1 n2 n3", waiting=0.95)
    assert cluster.play(70) == ["n3", "n3"] and cluster.handoffs == 2


@pytest.mark.slow
def test_a_suspended_worker_may_drain_slowly_and_hands_over_to_a_busy_machine() -> None:
    cluster = Cluster()
    cluster.set("n2 n3", idle_cores=0.0)
    cluster.set("n1", is_suspended=True)
    worker = cluster.worker("n1", 0)
    unsent = worker.submit(b"slow")
    while not cluster.handoffs:
        assert cluster.now < 1030
        cluster.play(1)
    for _ in range(5):
        cluster.play(1)
        assert cluster.role("n1", worker.identity).role == "draining"
    cluster.local("n1", worker.identity, unsent)
    assert cluster.play(2) == ["n2", "n2"]


@pytest.mark.slow
def test_the_only_worker_with_the_state_is_left_alone() -> None:
    cluster = Cluster()
    for name in ("n2", "n3"):
        cluster.crash_worker(name, 10)
        cluster.attach(name, 0, 20, loaded=False)
    cluster.set("n1", has_storage=False)
    assert cluster.play() == UNMOVED and cluster.handoffs == 0


@pytest.mark.slow
def test_a_node_of_an_earlier_release_is_not_presumed_to_be_better() -> None:
    cluster = Cluster()
    record = cluster.hosts["n2"].machine.records.own
    update = record.update
    record.update = lambda new, now: update(replace(new, checks=None), now)
    cluster.set("n1", has_storage=False)
    assert cluster.play() == ["n3", "n2"]


@pytest.mark.slow
def test_a_short_relief_does_not_postpone_the_handoff() -> None:
    cluster = Cluster()
    for is_suspended, seconds in ((True, 8), (False, 2), (True, 6)):
        cluster.set("n1", is_suspended=is_suspended)
        cluster.play(seconds)
    assert cluster.handoffs == 1
