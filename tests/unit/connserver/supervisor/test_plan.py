"""The processes of a configuration."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from connserver.cluster.messages import RouteEntry, Routes
from connserver.config import (
    ClusterConfig,
    ClusterSection,
    Endpoint,
    LocalConfig,
    MetricsConfig,
    NodeConfig,
    StorageConfig,
)
from connserver.supervisor.link import placement_of
from connserver.supervisor.plan import default_placement, plan


def cluster(nodes: int, groups: int = 4, node: str | None = None) -> ClusterConfig:
    return ClusterConfig(
        file=Path("/nowhere/cluster.toml"),
        cluster=ClusterSection(partition_groups=groups),
        nodes=tuple(
            NodeConfig(name=f"n{number}", gateways=(Endpoint("127.0.0.1", 9000 + number),))
            for number in range(1, nodes + 1)
        ),
        local=LocalConfig(node=node, state_dir=Path("/nowhere/state")),
    )


def names(config: ClusterConfig, role: str) -> list[str]:
    return [spec.name for spec in plan(config, default_placement(config)) if spec.role == role]


def test_the_shipped_cluster_has_twelve_workers_three_gossips_three_gateways() -> None:
    config = cluster(3)
    assert (len(names(config, "worker")), len(names(config, "gossip")), len(names(config, "gateway"))) == (
        12,
        3,
        3,
    )
    assert names(config, "storage") == ["storage"]


def test_a_host_runs_its_own_node_only() -> None:
    config = cluster(3, node="n2")
    assert names(config, "worker") == ["w-n2-0", "w-n2-1", "w-n2-2", "w-n2-3"]
    assert (names(config, "gossip"), names(config, "gateway")) == (["g-n2"], ["gw-n2-0"])


def test_with_five_nodes_workers_wait_for_the_placement_to_be_known() -> None:
    config = cluster(5, groups=2)
    assert names(config, "worker") == []
    specs = plan(config, {0: frozenset(("n1", "n2", "n3")), 1: frozenset(("n4", "n5", "n1"))})
    workers = [spec.name for spec in specs if spec.role == "worker"]
    assert workers == ["w-n1-0", "w-n2-0", "w-n3-0", "w-n1-1", "w-n4-1", "w-n5-1"]


def test_workers_need_storage_and_their_own_gossip() -> None:
    config = cluster(3)
    found = {spec.name: spec for spec in plan(config, default_placement(config))}
    assert found["w-n2-1"].after == ("storage", "g-n2")
    assert found["gw-n3-0"].after == ("g-n3",)
    assert found["gw-n3-0"].listen == "127.0.0.1:9003"


def test_an_incomplete_placement_is_ignored() -> None:
    def entry(group: int, replicas: list[str]) -> RouteEntry:
        return RouteEntry(group, 0, 1, 0, 0, 0, "", "", replicas, "starting", "")

    whole = Routes("demo", "n1", 1, [entry(0, ["n1"]), entry(1, ["n2"])])
    assert placement_of(whole) == {0: {"n1"}, 1: {"n2"}}
    assert placement_of(Routes("demo", "n1", 1, [entry(0, ["n1"]), entry(1, [])])) == {}


def test_a_group_that_moves_needs_workers_on_both_sides() -> None:
    entry = RouteEntry(0, 0, 1, 0, 0, 0, "", "", ["n1", "n2", "n3"], "ready", "", ["n1", "n2", "n4"])
    placement = placement_of(Routes("demo", "n1", 1, [entry]))
    assert [spec.node for spec in plan(cluster(4, groups=1), placement) if spec.role == "worker"] == [
        "n1",
        "n2",
        "n3",
        "n4",
    ]


def test_a_metrics_address_adds_the_metrics_process() -> None:
    config = cluster(3, node="n2")
    assert names(config, "metrics") == []
    planned = plan(replace(config, metrics=MetricsConfig(listen="127.0.0.1:9390")), {})
    (found,) = (each for each in planned if each.name == "metrics")
    assert (found.name, found.node, found.listen) == ("metrics", "n2", "127.0.0.1:9390")


def test_a_host_has_a_console_while_one_is_requested() -> None:
    config = cluster(3, node="n2")
    assert names(config, "console") == []
    (found,) = plan(config, {}, console="127.0.0.1:9380")[-1:]
    assert (found.name, found.node, found.listen) == ("console", "n2", "127.0.0.1:9380")


def test_a_host_runs_one_sql_process_only_with_sql_views() -> None:
    assert names(cluster(3), "sql") == []
    assert names(replace(cluster(3), storage=StorageConfig(sql_views=True)), "sql") == ["sql"]
