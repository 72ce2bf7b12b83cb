"""The work of a node grows at most linearly with its cluster, and large clusters tolerate the same faults."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from cProfile import Profile
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Any

import pytest

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import GetRecords, Heartbeat, NodeRecord, ProcessRecord, ProcessTable
from connserver.config import ClusterConfig, NodeConfig
from connserver.config.schema import ReplicationConfig
from connserver.protocol.ids import even_groups
from gossip import startup
from gossip.alerts.detection import cluster_alerts
from gossip.membership.cluster_state import ClusterState
from gossip.membership.relay import WITNESSES
from gossip.placement.placement import compute
from gossip.routing.partial_outages import Links
from gossip.routing.table import table
from tests.unit.gossip.mesh_host import Host
from tests.unit.gossip.metered_mesh import MeteredMesh
from tests.unit.gossip.settings_mesh import SettingsMesh, file


class WatchedMesh(MeteredMesh):
    """A cluster that serves. `received` has the messages that n1 has received since then."""

    def __init__(self, nodes: int) -> None:
        super().__init__(nodes)
        self.received: list[Any] = []
        self.boot()
        self.quiesce()
        self.received.clear()
        for host in self.hosts.values():
            host.notes.clear()
            host.routes.clear()

    def _give(self, host: Host, how: str, sender: Any, message: Any) -> None:
        if host.name == "n1":
            self.received.append(message)
        super()._give(host, how, sender, message)

    def heartbeats(self) -> list[Heartbeat]:
        return [message for message in self.received if isinstance(message, Heartbeat)]

    def events(self) -> set[str]:
        return {note.event for name in self.names for note in self.hosts[name].notes}


def healthy(nodes: int) -> ClusterState:
    names = [f"n{index}" for index in range(nodes)]
    return ClusterState(
        name="demo",
        node="n0",
        groups=even_groups(nodes),
        states=dict.fromkeys(names, "alive"),
        incarnations=dict.fromkeys(names, 1),
        records={name: NodeRecord(name, 1, 1, "", [], [], [], [], {}, [], [], names) for name in names},
        placement=compute("demo", "0" * 16, names, nodes),
        waiting="",
        level=KNOWN,
    )


def count_calls(function: Callable[[], object]) -> int:
    with Profile() as profile:
        function()
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize(("is_cut", "growth"), [(False, 4), (True, 16)])
def test_routes_and_alerts_grow_like_the_nodes_or_their_cut_links(is_cut: bool, growth: int) -> None:
    def calls(nodes: int) -> int:
        cluster = healthy(nodes)
        names = [*cluster.states]
        if is_cut:
            cluster = replace(cluster, cuts=tuple(product(names[: nodes // 4], names[nodes // 2 :])))
        return count_calls(lambda: (Links(0.0).update(cluster, 0.0), cluster_alerts(cluster, table(cluster))))

    assert calls(64) < 1.05 * growth * calls(16)


@pytest.mark.slow
def test_the_traffic_of_two_dozen_nodes() -> None:
    mesh = WatchedMesh(24)
    idle = mesh.measure(partial(mesh.run, 4.0))
    assert idle.messages / 4 < 2 * 24
    assert {(len(each.sightings), len(each.records)) for each in mesh.heartbeats()} == {
        (WITNESSES, WITNESSES + 1)
    }
    assert 7 <= sum(len(host.routes) for host in mesh.hosts.values()) <= 9

    assert mesh.measure(mesh.write).size < 100_000, "of 480 kB, a node needs the 40 kB of two groups"
    assert [len(mesh.payloads(name, 0)) for name in mesh.route("n1", 0).replicas] == [20] * 3
    assert not any(isinstance(message, GetRecords) for message in mesh.received)
    assert not mesh.events()


@pytest.mark.slow
def test_a_failover_does_not_wait_for_paced_heartbeats() -> None:
    mesh = WatchedMesh(24)
    mesh.kill("n2")
    for name in ("n3", "n4"):
        mesh.hosts[name].log.peer_down("n2", mesh.now)
    mesh.run(0.03)
    published = [entry for routes in mesh.hosts["n3"].routes for entry in routes.entries]
    assert (1, "n3", "ready") in [(entry.group, entry.node, entry.state) for entry in published]
    mesh.run(5.0)
    assert mesh.states("n1")["n2"] == "dead"

    mesh.hosts["n2"].disk.lose()
    mesh.start("n2")
    mesh.run(6.0)
    assert {*mesh.states("n1").values(), *mesh.states("n2").values()} == {"alive"}
    assert [row.status for row in mesh.hosts["n2"].machine.positions] == ["normal"] * 3
    assert "group.moved" not in mesh.events()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [7, 16])
def test_a_node_that_none_of_its_witnesses_hears_stays_alive(nodes: int) -> None:
    mesh = WatchedMesh(nodes)
    for name in {*mesh.names} - {"n6", "n7"}:
        mesh.cuts |= {(name, "n6"), ("n6", name)}
    mesh.run(7.0)
    assert "node.dead" not in mesh.events()
    assert {*mesh.states("n1").values(), *mesh.states("n6").values()} == {"alive"}
    assert len(mesh.hosts["n1"].machine.admin_answers.cluster.cuts) == nodes - 2


@pytest.mark.slow
def test_a_duplicate_process_does_not_take_the_name() -> None:
    mesh = WatchedMesh(16)
    mesh.add_machine("old", "n2").level = KNOWN
    mesh.hosts["old"].disk = deepcopy(mesh.hosts["n2"].disk)
    mesh.start("old")
    mesh.run(4.0)
    assert mesh.states("old")["n2"] == "refused"
    assert mesh.hosts["n1"].machine.membership.incarnation_of("n2") == 1


@pytest.mark.slow
def test_every_node_gets_its_turn_to_restart() -> None:
    names = tuple(f"n{index}" for index in range(1, 11))
    mesh = SettingsMesh(names)
    for host in mesh.hosts.values():
        host.level = KNOWN
    mesh.up()
    mesh.pass_time(3.0)
    mesh.result("n1", "settings.propose", text=file(2, names), number=1)
    deadline = mesh.now + 60.0
    while len(mesh.restarted) < len(names) and mesh.now < deadline:
        mesh.pass_time(0.5)
    assert sorted(mesh.restarted) == sorted(names)


@pytest.mark.slow
def test_three_live_nodes_publish_the_processes_of_their_host() -> None:
    mesh = WatchedMesh(6)
    rows = [ProcessRecord(name, "gossip", f"g-{name}", 7, "ready", 0, "", "") for name in mesh.names]
    for name in mesh.names:
        mesh.local(name, b"supervisor:1", ProcessTable("host", rows, {}))
    mesh.kill("n1")
    mesh.run(2.0)
    cluster = mesh.hosts["n6"].machine.admin_answers.cluster
    assert [len(cluster.records[name].processes) for name in mesh.names[1:]] == [6, 6, 6, 1, 1]
    assert cluster.processes == rows


@pytest.mark.parametrize(
    ("nodes", "cores", "only", "given_ms", "expected"),
    [
        (24, 2, None, 180, (360, 1080)),
        (24, 16, None, 180, (60, 180)),
        (24, 2, "n0", 180, (60, 180)),
        (24, 2, None, 200, (60, 200)),
        (8, 1, None, 180, (60, 180)),
    ],
)
def test_only_a_crowded_machine_slows_the_default_timing(
    monkeypatch: pytest.MonkeyPatch,
    nodes: int,
    cores: int,
    only: str | None,
    given_ms: int,
    expected: tuple[int, int],
) -> None:
    monkeypatch.setattr(startup, "usable_cores", lambda: cores)
    config = ClusterConfig(
        nodes=tuple(NodeConfig(name=f"n{index}") for index in range(nodes)),
        replication=ReplicationConfig(suspicion_ms=given_ms),
    )
    identity = startup.identity_of(replace(config, local=replace(config.local, node=only)), "n0", 1)
    assert (identity.heartbeat_ms, identity.suspicion_ms) == expected
