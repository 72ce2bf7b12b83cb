"""Groups move to other nodes when the nodes of a cluster change, while entries are written."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import count

import pytest

from connserver.cluster.feature_levels import KNOWN
from connserver.config import ClusterConfig, NodeConfig
from connserver.config.shared import shared_text
from connserver.errors import TRY_AGAIN
from connserver.protocol.ids import GroupId
from gossip.alerts.registry import AFTER_S
from gossip.consensus.wire import Bundle
from gossip.settings.tracker import StartupSettings
from gossip.workers.replication import Replication
from tests.unit.gossip.mesh import Mesh
from tests.unit.gossip.mesh_host import Host
from tests.unit.gossip.operations_mesh import idle_mesh, settings

GROUPS = 2
STEP_S = 0.5
MAX_INTERVAL_S = 60.0


class Cluster(Mesh):
    """A mesh in which a supervisor runs the workers, and a client writes into all groups."""

    def __init__(self, *names: str) -> None:
        super().__init__(names, GROUPS)
        for host in self.hosts.values():
            host.level = KNOWN
        self.leaving: list[str] = []
        self.written: dict[int, list[bytes]] = {group: [] for group in range(GROUPS)}
        self._numbers = count(2)  # no worker has pid 1
        self.start()
        self.go_on(3.0)
        assert self.route_states(names[0]) == ["ready"] * GROUPS

    def go_on(self, seconds: float) -> None:
        """Let time pass."""
        for _ in range(round(seconds / STEP_S)):
            self.run(STEP_S)
            for host in self.hosts.values():
                if host.node is not None:
                    self._supervise(host.name)
                    self._write(host.name)

    def _started_with(self, host: Host) -> StartupSettings:
        nodes = tuple(NodeConfig(name=name, leaving=name in self.leaving) for name in self.names)
        return StartupSettings(running=shared_text(ClusterConfig(nodes=nodes)))

    def _supervise(self, name: str) -> None:
        host = self.hosts[name]
        for entry in self.hosts[name].machine.admin_answers.routes.entries:
            running = [row for row in host.workers.values() if row.group == entry.group and not row.ended]
            is_needed = name in entry.replicas + entry.moving_to
            if is_needed and not running:
                self.attach(name, entry.group, next(self._numbers))
            elif not is_needed:
                for worker in running:
                    self.crash_worker(name, worker.pid)

    def _write(self, name: str) -> None:
        for worker in [row for row in self.hosts[name].workers.values() if row.grant and not row.ended]:
            payload = b"%d" % next(self._numbers)
            self.submit(name, worker.group, payload)
            if payload in worker.entries.values():
                self.written[worker.group].append(payload)

    def change(self, *names: str, leaving: str = "") -> None:
        """All running nodes get another list of nodes, one after the other."""
        self.leaving = leaving.split()
        new = [name for name in names if name not in self.hosts]
        for name in new:
            self.add_machine(name, name).level = KNOWN
        running = [name for name, host in self.hosts.items() if host.node is not None]
        self.names = names
        for name in [*running, *new]:
            if name in running:
                self.kill(name)
            if name in names:
                self.start(name)
            self.go_on(2.0)

    def settle(self) -> None:
        """Let all moves end."""
        for _ in range(round(MAX_INTERVAL_S / STEP_S)):
            self.go_on(STEP_S)
            tables = [host.machine.admin_answers for host in self.hosts.values() if host.node is not None]
            if not any(entry.moving_to for table in tables for entry in table.routes.entries):
                return
        raise AssertionError([self.route(self.names[0], group) for group in range(GROUPS)])

    def places(self) -> list[set[str]]:
        """Where each group is; all running nodes agree, and have what was written there."""
        self.go_on(2.0)
        tables = {
            tuple(frozenset(entry.replicas) for entry in host.machine.admin_answers.routes.entries)
            for host in self.hosts.values()
            if host.node is not None
        }
        (found,) = tables
        for group, names in enumerate(found):
            assert len(self.written[group]) > 10
            for name in names:
                if self.hosts[name].node is not None:
                    log = self.hosts[name].log.host.replicas[GroupId(group)].log
                    have = Counter(log.entry(op).payload for op in range(log.base + 1, log.head + 1))
                    assert all(have[payload] == 1 for payload in self.written[group])
        for name, host in self.hosts.items():
            if host.node is not None:
                held = {group for group, names in enumerate(found) if name in names}
                assert {row.group for row in host.workers.values() if not row.ended} == held
                assert {*map(int, host.log.host.replicas)} == held
        return [set(names) for names in found]


@pytest.mark.slow
def test_a_fourth_node_takes_its_share_and_gives_it_back() -> None:
    cluster = Cluster("n1", "n2", "n3")
    cluster.change("n1", "n2", "n3", "n4")
    cluster.settle()
    places = cluster.places()
    assert sorted(Counter(name for names in places for name in names).values()) == [1, 1, 2, 2]
    assert any("n4" in names for names in places)
    cluster.change("n1", "n2", "n3", "n4", leaving="n4")
    cluster.settle()
    assert cluster.places() == [{"n1", "n2", "n3"}] * GROUPS
    cluster.change("n1", "n2", "n3")
    assert cluster.places() == [{"n1", "n2", "n3"}] * GROUPS


@pytest.mark.slow
def test_another_node_takes_the_place_of_a_dead_one() -> None:
    cluster = Cluster("n1", "n2", "n3")
    cluster.kill("n2")
    cluster.change("n1", "n3", "n5")
    cluster.settle()
    assert cluster.places() == [{"n1", "n3", "n5"}] * GROUPS


@pytest.mark.slow
def test_from_one_node_to_three_and_back() -> None:
    cluster = Cluster("n1")
    cluster.change("n1", "n2")
    assert cluster.places() == [{"n1"}] * GROUPS
    cluster.change("n1", "n2", "n3")
    cluster.settle()
    assert cluster.places() == [{"n1", "n2", "n3"}] * GROUPS
    cluster.change("n1", "n2", "n3", leaving="n1 n2")
    cluster.settle()
    assert cluster.places() == [{"n3"}] * GROUPS
    cluster.change("n3")
    assert cluster.places() == [{"n3"}] * GROUPS


@pytest.mark.slow
def test_a_cluster_of_an_earlier_version_moves_groups_when_it_is_told() -> None:
    cluster = Cluster("n1", "n2", "n3")
    for name in cluster.names:
        cluster.kill(name)
        disk = cluster.hosts[name].disk
        assert disk.placement is not None
        disk.placement = replace(disk.placement, even=False)
    cluster.start()
    cluster.go_on(3.0)
    cluster.change("n1", "n2", "n3", "n4")
    cluster.settle()
    assert cluster.places() == [{"n1", "n2", "n3"}] * GROUPS
    cluster.result("n2", "groups.spread")
    cluster.go_on(STEP_S)
    cluster.settle()
    assert any("n4" in names for names in cluster.places())


@pytest.fixture
def deaf(monkeypatch: pytest.MonkeyPatch) -> Iterator[pytest.MonkeyPatch]:
    """The logs of n4 receive nothing until this is undone."""
    receive = Replication.receive_peer

    def receive_peer(self: Replication, bundle: Bundle, now: float) -> None:
        if self.host.node != "n4":
            receive(self, bundle, now)

    with monkeypatch.context() as patched:
        patched.setattr(Replication, "receive_peer", receive_peer)
        yield patched


@pytest.mark.slow
def test_a_move_continues_after_all_processes_were_killed(deaf: pytest.MonkeyPatch) -> None:
    cluster = Cluster("n1", "n2", "n3")
    cluster.change("n1", "n2", "n3", "n4")
    assert "n4" in cluster.route("n1", 0).moving_to
    for name in cluster.names:
        cluster.kill(name)
    deaf.undo()
    cluster.start()
    cluster.go_on(3.0)
    cluster.settle()
    assert any("n4" in names for names in cluster.places())


def test_a_move_that_does_not_end_is_an_alert(deaf: pytest.MonkeyPatch) -> None:
    deaf.setitem(AFTER_S, "group-moving", 1.0)
    deaf.setattr("gossip.consensus.reconfiguration.SLOW_RECONFIG_S", 1.0)
    cluster = Cluster("n1", "n2", "n3")
    cluster.change("n1", "n2", "n3", "n4")
    cluster.go_on(2.0)
    assert any("is being copied to n4" in text for text in cluster.alerts("n1"))
    cluster.change("n1", "n2", "n3")
    assert cluster.alerts("n1") == []


@pytest.mark.slow
def test_a_group_is_prepared_for_its_split_when_no_other_moves(deaf: pytest.MonkeyPatch) -> None:
    """Until it is split, it stays where it is, and all others can move."""
    cluster = Cluster("n1", "n2", "n3")
    firsts = [0, 32_768, 16_384]
    assert "cannot be the next ones" in cluster.error("n1", "groups.prepare", firsts=[0, 5])
    assert cluster.result("n1", "groups.prepare", firsts=firsts) == {}
    cluster.go_on(2.0)
    assert [len(host.log.host.replicas) for host in cluster.hosts.values()] == [3, 3, 3]
    cluster.change("n1", "n2", "n3", "n4", leaving="n3")
    assert TRY_AGAIN in cluster.error("n1", "groups.prepare", firsts=firsts)
    deaf.undo()
    cluster.settle()
    assert [{*cluster.route("n1", group).replicas} for group in range(GROUPS)] == [
        {"n1", "n2", "n4"}
    ] * GROUPS
    assert cluster.result("n1", "groups.prepare", firsts=firsts) == {}


@pytest.mark.parametrize("staying", [("n1",), ("n1", "n2")])
def test_groups_do_not_move_back_to_a_dropped_node_before_the_others_have_restarted(
    staying: tuple[str, ...],
) -> None:
    mesh = idle_mesh()
    mesh.propose(settings("n1", "n2", "n3", draining="n3"))
    mesh.until(lambda: mesh.route("n1", 0).replicas == ["n1"] and mesh.is_idle)
    mesh.propose(settings(*staying))
    mesh.run(3.0)  # without supervisors, so that no node restarts or stops
    assert (mesh.route("n1", 0).replicas, mesh.route("n1", 0).moving_to) == (["n1"], [])
