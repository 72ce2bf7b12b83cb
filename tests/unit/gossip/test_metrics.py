"""What gossip processes show at /metrics, and when their node is not ready."""

from __future__ import annotations

import pytest

from connserver.runtime.metrics import Value
from gossip.metrics import cluster_samples, problem
from tests.unit.gossip.mesh import Mesh


def shown(mesh: Mesh, name: str) -> dict[tuple[str, ...], Value]:
    """The values of a node, by the name of the metric and its labels."""
    answers = mesh.hosts[name].node.admin_answers
    alerts = answers.alerts(mesh.now)
    samples = cluster_samples(answers.cluster, answers.routes.entries, alerts)
    return {(metric, *labels): value for metric, labels, value in samples}


def not_ready(mesh: Mesh, name: str) -> str:
    return problem(mesh.hosts[name].node.admin_answers.cluster)


@pytest.mark.slow
def test_dead_nodes_and_their_alerts_are_counted() -> None:
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(1.5)
    before = shown(mesh, "n1")
    assert before["connserver_node_alive", "n3"] == 1 and ("connserver_node_alive", "n1") not in before
    assert before["connserver_group_served", "0"] == before["connserver_replica_primary", "0"] == 1
    assert before["connserver_replica_lag_entries", "0"] == 0
    assert not any(value for key, value in before.items() if key[0] == "connserver_alerts")

    mesh.kill("n3")
    mesh.run(10.0)
    assert shown(mesh, "n1")["connserver_node_alive", "n3"] == 0
    assert shown(mesh, "n1")["connserver_alerts", "critical", "node"] == 1
    assert shown(mesh, "n1")["connserver_alert_info", "critical", "node", "n3", "node-dead"] == 1
    assert not_ready(mesh, "n1") == ""

    mesh.kill("n2")
    mesh.run(10.0)
    assert shown(mesh, "n1")["connserver_alerts", "critical", "node"] == 2
    assert not_ready(mesh, "n1") == "it reaches only 1 of 3 nodes"
