"""Alerts about full logs, unknown replicas and frequent failovers."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import Archived
from gossip.alerts.registry import AFTER_S
from gossip.consensus.replica_state import ReplicaTiming
from gossip.workers import depositions
from tests.unit.gossip.mesh import Mesh, serving

pytestmark = pytest.mark.slow


def alerts(mesh: Mesh) -> set[tuple[str, str]]:
    """The name and severity of each alert that n3 shows."""
    assert not any("Commits continue" in text for text in mesh.alerts("n3"))
    return {(row["name"], row["severity"]) for row in mesh.result("n3", "status")["alerts"]}


def test_a_log_at_its_limit_is_critical_until_it_is_archived() -> None:
    mesh = serving(ReplicaTiming(log_bytes=1000, tail_bytes=0, tail_entries=0), 1)
    worker = mesh.submit("n1", 0, *[bytes(100)] * 11)
    mesh.report("n1", worker.identity, 11, 0, storage="down")
    mesh.run(6)
    assert alerts(mesh) == {("log-full", "critical"), ("storage-down", "critical")}
    mesh.local("n1", worker.identity, Archived(0, 11))
    mesh.run(3)
    assert alerts(mesh) == {("storage-down", "critical")}


def test_full_disks_are_critical_once_no_majority_can_write() -> None:
    mesh = serving(None, 1)
    for name, expected in (("n2", set()), ("n3", {("log-full", "critical")})):
        mesh.hosts[name].log.disk_full(True, mesh.now)
        mesh.run(6)
        assert alerts(mesh) == expected


def test_a_live_node_whose_record_does_not_arrive_is_reported() -> None:
    mesh = serving(None, 1)
    mesh.kill_gossip("n2")
    mesh.start("n2")
    records = mesh.hosts["n2"].machine.records
    records.select = lambda names: []
    mesh.run(AFTER_S["replica-unknown"] + 2)
    assert alerts(mesh) == {("replica-unknown", "warning")}
    del records.select
    mesh.run(2)
    assert alerts(mesh) == set()


@pytest.mark.parametrize("is_planned", [False, True])
def test_only_unplanned_failovers_count_as_frequent(
    monkeypatch: pytest.MonkeyPatch, is_planned: bool
) -> None:
    mesh = serving()
    for _ in range(depositions.FREQUENT):
        assert alerts(mesh) == set()
        if is_planned:
            mesh.result("n1", "failover", group=0, to="n2")
        else:
            mesh.cuts = {("n1", "n2"), ("n1", "n3")}
        mesh.run(0.5)
        mesh.cuts = set()
        mesh.run(1)
        mesh.result(mesh.route("n1", 0).node, "failover", group=0, to="n1")
        mesh.run(5)
    assert alerts(mesh) == (set() if is_planned else {("failovers-frequent", "warning")})
    monkeypatch.setattr(depositions, "QUIET_S", 5.0)
    mesh.run(2)
    assert alerts(mesh) == set()
