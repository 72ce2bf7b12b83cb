"""The questions that operations ask about the cluster's status."""

from __future__ import annotations

from typing import Any

import pytest

from connserver.admin.status import wait_until_listed
from connserver.cluster.messages import ProcessRecord
from connserver.config import ClusterConfig, Locations
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status, gateway_status, process_status


def test_a_start_ends_when_every_node_lists_the_started_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway reports to one gossip process, and the others learn of it later."""
    roles = {"g-n1": "gossip", "g-n2": "gossip", "gw-n1-0": "gateway"}
    started = [ProcessRecord(name[-2:], role, name, 1, "ready", 0, "", "") for name, role in roles.items()]
    asked_nodes: list[str | None] = []

    class Node(FakeAdmin):
        def answer(self, command: str, arguments: dict[str, Any]) -> object:
            asked_nodes.append(self.config.local.node)
            gateways = [gateway_status("gw-n1-0")] if asked_nodes.count(asked_nodes[-1]) == 3 else []
            return cluster_status(
                processes=[process_status(name, pid=1) for name in roles], gateways=gateways
            )

    monkeypatch.setattr("connserver.admin.status.Admin", lambda config, locations: Node(config))
    wait_until_listed(ClusterConfig(), Locations(ClusterConfig()), started)
    assert asked_nodes == ["n1"] * 3 + ["n2"] * 3
