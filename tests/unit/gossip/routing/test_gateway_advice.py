"""Which gateways must leave their clients to those of other nodes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from unittest.mock import Mock

from connserver.cluster.messages import CheckResults, GatewayReport, NodeRecord, RouteEntry
from connserver.protocol.ids import even_groups
from connserver.protocol.records import replace
from gossip.membership.cluster_state import ClusterState
from gossip.routing.gateway_advice import gateway_advice

ALL = {0, 1, 2}


def advice(
    node: str,
    missing: dict[str, Collection[int]],
    waiting: str = "",
    routes: Sequence[RouteEntry] = (),
    stalled: Sequence[int] = (),
    **states: str,
) -> str:
    """For the gateway of `node`, if each node has one that does not reach the groups `missing`. A node with
    "-" has no gateway."""
    records = {}
    for name, groups in missing.items():
        row = GatewayReport(f"gw-{name}-0", 1, "127.0.0.1:9000", 0, 0.0, list(groups))
        records[name] = NodeRecord(name, 3, 1, "", [], [], [row] if groups != "-" else [], [], {}, [])
        records[name] = replace(records[name], checks=CheckResults(stalled=list(stalled)))
    cluster = ClusterState(
        name="demo",
        node=node,
        groups=even_groups(3),
        states=dict.fromkeys(missing, "alive") | states,
        incarnations=dict.fromkeys(missing, 3),
        records=records,
        placement=None,
        waiting=waiting,
        may_be_cut_off="unreachable" in states.values(),
    )
    return gateway_advice(cluster, routes, [int(group) for group in missing[node]]).leave


def test_a_gateway_without_a_link_that_others_have_must_leave() -> None:
    missing: dict[str, Collection[int]] = {"n1": [2], "n2": [], "n3": [0]}
    assert "partition groups 0" in advice("n3", missing)
    assert "partition groups 2" in advice("n1", missing)
    assert not advice("n2", missing)


def test_no_gateway_leaves_because_of_a_group_that_none_reaches() -> None:
    assert not any(advice(node, {"n1": [0], "n2": [0], "n3": [0]}) for node in ("n1", "n2", "n3"))
    assert not advice("n1", {"n1": ALL, "n2": ALL, "n3": ALL})


def test_no_gateway_leaves_while_the_only_replica_restarts_on_its_node() -> None:
    stale: dict[str, Collection[int]] = {"n1": [0], "n2": []}
    route = Mock(group=0, node="n1", state="starting", replicas=["n1"])
    assert advice("n1", stale) and not advice("n1", stale, routes=[route])


def test_no_gateway_leaves_while_a_replicated_group_restarts() -> None:
    stale: dict[str, Collection[int]] = {"n1": [0], "n2": [], "n3": []}
    route = Mock(group=0, node="n2", state="starting", replicas=["n1", "n2", "n3"])
    assert not advice("n1", stale, routes=[route])
    assert "cut off" in advice("n1", stale, routes=[route], n2="unreachable", n3="unreachable")


def test_no_gateway_leaves_for_an_idle_one_that_has_yet_to_miss_a_stalled_worker() -> None:
    stale: dict[str, Collection[int]] = {"n1": [0], "n2": [0], "n3": []}
    route = Mock(group=0, node="n1", state="ready", replicas=["n1", "n2", "n3"])
    assert advice("n2", stale, routes=[route])
    assert not advice("n2", stale, routes=[route], stalled=[0])


def test_no_client_loses_a_group_by_moving() -> None:
    assert not advice("n3", {"n1": [2], "n2": "-", "n3": [0]})


def test_a_few_gateways_do_not_get_the_clients_of_all_others() -> None:
    """Only n1's own gateway reaches the workers of n1."""
    five: dict[str, Collection[int]] = {"n1": [], "n2": [0], "n3": [0], "n4": [0], "n5": [0]}
    assert not any(advice(node, five) for node in five)
    assert advice("n5", {**five, "n2": []})


def test_a_minority_must_leave() -> None:
    alone = {"n1": "unreachable", "n2": "unreachable"}
    assert "n1, n2" in advice("n3", {"n1": [], "n2": [], "n3": ALL}, **alone)
    assert not advice("n3", {"n1": [], "n2": [], "n3": []}, **alone), "all groups are reached"
    away = {"n1": "dead", "n2": "dead"}
    four: dict[str, Collection[int]] = {"n1": [], "n2": [], "n3": [0], "n4": [0]}
    assert not advice("n3", four, **away), "the other half would leave, too"
    five: dict[str, Collection[int]] = {**four, "n0": []}
    assert advice("n3", five, n0="dead", **away) and advice("n4", five, n0="dead", **away)


def test_the_last_node_keeps_its_clients() -> None:
    assert not advice("n3", {"n1": [], "n2": [], "n3": ALL}, n1="dead", n2="stopped")


def test_a_node_with_another_configuration_serves_nobody() -> None:
    refused = {"n1": "refused", "n2": "refused"}
    assert "refuse each other" in advice("n3", {"n1": [], "n2": [], "n3": ALL}, **refused)
    assert "other placement" in advice("n3", {"n1": [], "n2": [], "n3": []}, waiting="other placement")


def test_a_single_node_keeps_its_clients() -> None:
    assert not advice("n1", {"n1": ALL})
