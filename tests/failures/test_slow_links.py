"""Large objects in a cluster with slow links between its nodes."""

from __future__ import annotations

import pytest

from tests.failures.line import Line
from tests.failures.nodes import GATEWAY_PORT, new_world
from tests.support.cluster import PATIENT
from tests.support.network import possible

pytestmark = pytest.mark.integration


def test_a_large_entry_on_slow_links_causes_no_failover() -> None:
    """The transfer takes four seconds, during which the other nodes receive nothing else from the sender."""
    if not possible():
        pytest.skip("needs network namespaces, which only root may make")
    with new_world(groups=1, more=PATIENT) as world:
        world.up()
        for node in world.nodes:
            world.network.slow_down(node, "4mbit")
        before = world.status()
        with Line((world.nodes["n2"].address, GATEWAY_PORT)) as line:
            assert line.ask({"msg": "login", "user": "ann", "id": 1})["status"] == 0
            assert line.ask({"msg": "mass.put", "size": 1_000_000, "id": 2})["status"] == 0
        after = world.status()
        assert before is not None and after is not None
        assert [row["view"] for row in after["groups"]] == [row["view"] for row in before["groups"]]
        assert [row["state"] for row in after["nodes"]] == ["alive"] * 3
