"""The ports of nodes on several machines: fixed, and never the same for two processes of one machine."""

from __future__ import annotations

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.config import ClusterConfig, ClusterSection, Endpoint, NodeConfig, node_ports, ranges
from connserver.config.ports import worker_ports


def config(groups: int, *starts: int, gateways: tuple[int, ...] = ()) -> ClusterConfig:
    """Nodes with these gossip ports, on one address; the first one has the gateways."""
    nodes = [NodeConfig(name=f"n{at}", host="10.0.0.1", gossip_port=start) for at, start in enumerate(starts)]
    first = NodeConfig(
        name="n0",
        host="10.0.0.1",
        gossip_port=starts[0],
        gateways=tuple(Endpoint("0.0.0.0", port) for port in gateways),
    )
    return ClusterConfig(cluster=ClusterSection(partition_groups=groups), nodes=(first, *nodes[1:]))


@pytest.mark.parametrize(
    ("made", "expected"),
    [
        (config(4, 9400, 9400, 9400), ["9400-9405"] * 3),
        (config(4, 9400, 9500, 9600), ["9400-9405", "9500-9505", "9600-9605"]),
        (
            config(4, 9402, 9400, 9404),
            ["9402-9403, 9410-9413", "9400-9401, 9406-9409", "9404-9405, 9414-9417"],
        ),
        (config(3, 9400, gateways=(9000, 9403)), ["9400-9402, 9404-9405"]),
        (config(2, 65_534), ["65532-65535"]),
    ],
)
def test_the_ports_of_a_node_are_one_range_if_possible(made: ClusterConfig, expected: list[str]) -> None:
    assert [ranges(node_ports(made, node.name)) for node in made.nodes] == expected


@pytest.mark.slow
@given(
    st.integers(1, 1_024),
    st.lists(st.integers(1, 32_767).map(lambda half: 2 * half), min_size=1, max_size=8, unique=True),
    st.lists(st.integers(1, 65_535), max_size=4),
)
def test_no_port_is_used_twice_on_one_machine(groups: int, starts: list[int], gateways: list[int]) -> None:
    made = config(groups, *starts, gateways=tuple(gateways))
    used = [set(worker_ports(made, node.name)) for node in made.nodes]
    assert all(len(ports) == groups for ports in used)
    assert all(one.isdisjoint(other) for one, other in combinations(used, 2))
    gossip = {port for start in starts for port in (start, start + 1)}
    assert all(ports.isdisjoint(gossip | set(gateways)) for ports in used)


@given(
    st.integers(1, 8),
    st.integers(1, 8),
    st.lists(st.integers(1, 32_767).map(lambda half: 2 * half), min_size=1, max_size=8, unique=True),
)
def test_splits_neither_change_nor_reuse_ports(begun: int, more: int, starts: list[int]) -> None:
    made = config(begun, *starts)
    before = [worker_ports(made, node.name, begun + more - 1) for node in made.nodes]
    after = [worker_ports(made, node.name, begun + more) for node in made.nodes]
    assert [ports[:-1] for ports in after] == before
    used = [port for ports in after for port in ports]
    assert len({*used}) == len(used) == len(starts) * (begun + more)


def test_the_ports_of_new_groups_follow_the_initial_ones() -> None:
    assert [ranges(node_ports(config(4, 9400), "n0", groups)) for groups in (4, 6)] == [
        "9400-9405",
        "9400-9407",
    ]
    made = config(2, 9400, 9404)
    assert [worker_ports(made, node.name, 4) for node in made.nodes] == [
        (9402, 9403, 9408, 9410),
        (9406, 9407, 9409, 9411),
    ]


def test_a_worker_without_a_port_gets_a_free_one_from_the_system() -> None:
    """As 64 nodes with a thousand groups each on one address would need more ports than there are."""
    made = config(1_024, *range(9_000, 9_128, 2))
    assert len(worker_ports(made, "n63")) < 1_024
