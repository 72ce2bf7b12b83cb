"""Where primaries can be while links are cut."""

from __future__ import annotations

from connserver.cluster.messages import RouteEntry
from connserver.protocol.ids import even_groups
from gossip.alerts.detection import cluster_alerts
from gossip.alerts.registry import CRITICAL
from gossip.membership.cluster_state import ClusterState, Cut
from gossip.routing.partial_outages import misplaced


def cluster(nodes: int, *cuts: Cut) -> ClusterState:
    """A cluster of live nodes."""
    names = [f"n{number}" for number in range(1, nodes + 1)]
    return ClusterState(
        name="demo",
        node="n1",
        groups=even_groups(4),
        states=dict.fromkeys(names, "alive"),
        incarnations=dict.fromkeys(names, 1),
        records={},
        placement=None,
        waiting="",
        cuts=cuts,
    )


def routes(*replicas: str) -> list[RouteEntry]:
    """One group for each text of names; the first is the primary."""
    rows = [text.split() for text in replicas]
    return [RouteEntry(at, at, at, 1, 0, 1, row[0], "", row, "ready", "") for at, row in enumerate(rows)]


def test_the_node_with_fewer_primaries_gives_them_away() -> None:
    entries = routes("n1 n2 n3", "n1 n2 n3", "n2 n3 n1")
    assert misplaced(cluster(3, ("n1", "n2")), entries) == {2: ["n3"]}
    entries = routes("n1 n2 n3", "n2 n3 n1", "n2 n3 n1")
    assert misplaced(cluster(3, ("n1", "n2")), entries) == {0: ["n3"]}


def test_of_equal_nodes_the_later_one_gives_its_primaries_away() -> None:
    entries = routes("n1 n2 n3", "n2 n3 n1", "n3 n1 n2")
    assert misplaced(cluster(3, ("n1", "n2")), entries) == {1: ["n3"]}
    assert misplaced(cluster(3, ("n1", "n2"), ("n1", "n3")), entries) == {0: []}, "n1 reaches neither"


def test_nothing_moves_from_nodes_that_reach_all_primaries() -> None:
    entries = routes("n3 n1 n2", "n3 n1 n2")
    assert misplaced(cluster(3, ("n1", "n2")), entries) == {}
    assert misplaced(cluster(3), routes("n1 n2 n3", "n2 n3 n1")) == {}


def test_a_group_without_a_fitting_node_stays_and_is_an_alert() -> None:
    """n4 and n5 do not reach n1, n2 and n3; n6 reaches all."""
    cuts = [(one, other) for one in ("n1", "n2", "n3") for other in ("n4", "n5")]
    state = cluster(6, *cuts)
    entries = routes("n1 n2 n3", "n2 n3 n4", "n4 n5 n6", "n5 n1 n2")
    assert misplaced(state, entries) == {2: ["n6"], 3: []}
    alerts = [alert for alert in cluster_alerts(state, entries) if alert.severity == CRITICAL]
    assert [alert.about for alert in alerts] == ["group:3"]
    assert alerts[0].text.startswith("Group 3 stays on n5")
