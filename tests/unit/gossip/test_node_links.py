"""Cut links between live nodes: primaries move to nodes that reach each other, and alerts name the link."""

from __future__ import annotations

import pytest

from gossip.routing.partial_outages import CUT_AFTER_S, MOVE_BACKOFF_S
from tests.unit.gossip.mesh import Mesh, serving

MOVED_S = CUT_AFTER_S + 1.5
"""A link is noticed to be down after 0.6 s."""


def cut(mesh: Mesh, *links: tuple[str, str]) -> None:
    """Cut these directions for a while."""
    mesh.cuts = set(links)
    mesh.run(MOVED_S)


def primaries(mesh: Mesh, name: str) -> list[str]:
    """The primary of each group, as this node knows it."""
    return [mesh.route(name, group).node for group in range(mesh.groups)]


@pytest.mark.parametrize("ways", [1, 2])
def test_one_of_two_nodes_that_cannot_reach_each_other_gives_its_primaries_away(ways: int) -> None:
    mesh = serving()
    assert primaries(mesh, "n1") == ["n1", "n2", "n3", "n1"]
    cut(mesh, *[("n1", "n2"), ("n2", "n1")][:ways])
    for name in mesh.names:
        assert primaries(mesh, name) == ["n1", "n3", "n3", "n1"]
        assert mesh.route_states(name) == ["ready"] * 4
        assert mesh.states(name) == dict.fromkeys(mesh.names, "alive")
        (alert,) = mesh.alerts(name)
        assert alert.startswith("n1 and n2 cannot reach each other; both reach n3. Check the network between")


@pytest.mark.slow
def test_nothing_moves_back_when_the_link_works_again() -> None:
    mesh = serving()
    cut(mesh, ("n1", "n2"))
    mesh.cuts.clear()
    mesh.run(10)
    assert primaries(mesh, "n2") == ["n1", "n3", "n3", "n1"]
    assert mesh.alerts("n1") == []


@pytest.mark.slow
def test_a_short_cut_moves_nothing() -> None:
    mesh = serving()
    for _ in range(5):
        mesh.cuts = {("n1", "n2")}
        mesh.run(CUT_AFTER_S)
        mesh.cuts = set()
        mesh.run(0.5)
    assert primaries(mesh, "n1") == ["n1", "n2", "n3", "n1"]


@pytest.mark.slow
def test_moves_wait_longer_each_time_while_links_come_and_go() -> None:
    mesh = serving()
    cut(mesh, ("n1", "n2"))
    views = [mesh.route("n1", group).view for group in range(4)]
    mesh.result("n3", "failover", group=1, to="n2")
    mesh.run(MOVE_BACKOFF_S.first - MOVED_S)
    assert mesh.route("n1", 1).node == "n2"
    mesh.run(MOVED_S)
    assert mesh.route("n1", 1).node == "n3"
    assert sum(mesh.route("n1", group).view for group in range(4)) <= sum(views) + 6


def test_a_cut_node_moves_nothing_to_a_node_without_a_ready_worker() -> None:
    mesh = serving()
    for group in range(4):
        if mesh.route("n1", group).node != "n3":
            mesh.muted.add(mesh.worker("n3", group).identity)
            mesh.crash_worker("n3", mesh.worker("n3", group).pid)
    cut(mesh, ("n1", "n2"), ("n2", "n1"))
    assert primaries(mesh, "n3") == ["n1", "n2", "n3", "n1"]
