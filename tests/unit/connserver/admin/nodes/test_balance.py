"""`balance` does not undo the handoff of a primary that could not work."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from connserver.admin.nodes.failover import PartlyBalanced, balance
from connserver.cluster.admin_api.status import Alert, GetStatus, ListRoutes
from connserver.cluster.admin_api.topology import SpreadGroups
from tests.support.admin import VirtualClock
from tests.support.status import cluster_status, route


def test_no_primary_returns_to_a_node_that_cannot_do_its_work() -> None:
    alert = Alert(since="", severity="warning", text="", about="node:n1", name="primary-moved")
    answers: dict[type, Any] = {
        GetStatus: cluster_status(alerts=[alert]),
        SpreadGroups: None,
        ListRoutes: Mock(routes=[route(0, node="n2")]),
    }
    with pytest.raises(PartlyBalanced, match="group 0 stays on n2, because n1 has the alert primary-moved"):
        balance.function(
            Mock(clock=VirtualClock(), call=lambda request, **_: answers[type(request)]), progress=Mock()
        )
