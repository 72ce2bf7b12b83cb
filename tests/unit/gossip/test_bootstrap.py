"""A node without a placement takes it from another node; the first node computes the first one."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import Introduction
from gossip.bootstrap import Bootstrap, NodePlacement
from gossip.peers.admission import NodeIdentity
from gossip.placement.placement import compute

NAMES = ("n1", "n2", "n3")
NUMBER = 0xC0FFEE
ID = "0000000000c0ffee"
PLACEMENT = compute("demo", ID, NAMES, 4)
OTHER = compute("demo", "f" * 16, NAMES, 4)
"""The placement of another cluster with the same cluster.toml."""


def identity(groups: int = 4, names: tuple[str, ...] = NAMES, node: str = "n1") -> NodeIdentity:
    return NodeIdentity(cluster="demo", node=node, names=names, groups=groups, digest="d", sections={})


def bootstrap(names: tuple[str, ...] = NAMES, *, damaged: bool = False, node: str = "n1") -> Bootstrap:
    return Bootstrap(identity(names=names, node=node), damaged=damaged, random=NUMBER)


def test_a_single_node_computes_the_placement_at_once() -> None:
    assert bootstrap(("n1",)).decide().placement == compute("demo", ID, ("n1",), 4)


def test_the_first_node_computes_it_when_all_have_answered_that_they_have_none() -> None:
    machine = bootstrap()
    assert "start n2, n3" in machine.decide().wait
    machine.heartbeat("n2", "")
    assert machine.decide().placement is None
    machine.heartbeat("n3", "")
    assert machine.decide().placement == PLACEMENT


def test_the_others_wait_and_take_it_from_the_first() -> None:
    machine = bootstrap(node="n2")
    machine.heartbeat("n1", "")
    machine.heartbeat("n3", "")
    waiting = machine.decide()
    assert waiting.placement is None and "n1 is about to place" in waiting.wait
    machine.heartbeat("n1", PLACEMENT.digest)
    assert machine.decide().ask == ("n1",)
    machine.receive(PLACEMENT)
    assert machine.decide().placement == PLACEMENT


def test_a_majority_of_new_folders_is_no_new_cluster() -> None:
    """The node that is away may have the only log that is left."""
    machine = bootstrap()
    machine.heartbeat("n2", "")
    assert "once all its nodes are running; start n3" in machine.decide().wait
    machine.heartbeat("n3", OTHER.digest)
    machine.receive(OTHER)
    assert machine.decide().placement == OTHER


def test_an_existing_placement_is_taken_and_never_computed_again() -> None:
    machine = bootstrap()
    machine.heartbeat("n2", "")
    machine.heartbeat("n3", OTHER.digest)
    decision = machine.decide()
    assert (decision.placement, decision.ask) == (None, ("n3",))
    assert machine.decide().placement is None
    machine.receive(OTHER)
    assert machine.decide().placement == OTHER


def test_a_placement_that_is_in_no_heartbeat_is_not_taken() -> None:
    machine = bootstrap()
    machine.receive(OTHER)
    machine.heartbeat("n2", PLACEMENT.digest)
    assert machine.decide().ask == ("n2",)


def test_of_two_different_placements_none_is_taken() -> None:
    machine = bootstrap()
    machine.heartbeat("n2", PLACEMENT.digest)
    machine.heartbeat("n3", OTHER.digest)
    machine.receive(PLACEMENT)
    machine.receive(OTHER)
    decision = machine.decide()
    assert decision.placement is None and "n2, n3 have different placements" in decision.wait


def test_a_node_with_a_damaged_file_never_computes_the_placement() -> None:
    machine = bootstrap(damaged=True)
    machine.heartbeat("n2", "")
    machine.heartbeat("n3", "")
    assert "damaged" in machine.decide().wait
    machine.heartbeat("n3", PLACEMENT.digest)
    machine.receive(PLACEMENT)
    assert machine.decide().placement == PLACEMENT


def test_a_stored_placement_is_used_whatever_the_file_says() -> None:
    own = NodePlacement(identity(), OTHER, damaged=False, random=NUMBER)
    assert own.decide().placement is None
    assert own.placement == OTHER and own.usable == OTHER
    assert own.refusal({}) == "" and own.alerts({}) == []


def test_a_node_whose_file_contradicts_its_placement_serves_nothing() -> None:
    own = NodePlacement(identity(groups=8), PLACEMENT, damaged=False, random=NUMBER)
    assert own.usable is None
    assert "partition_groups = 8" in own.refusal({})
    (alert,) = own.alerts({})
    assert alert.severity == "critical" and "partition_groups = 8" in alert.text


def test_a_node_with_a_different_placement_than_the_majority_serves_nothing() -> None:
    odd = NodePlacement(identity(), OTHER, damaged=False, random=NUMBER)
    others = {"n2": PLACEMENT.digest, "n3": PLACEMENT.digest}
    assert odd.refusal(others) == "its placement differs from that of n2, n3"
    assert "n1 is not serving" in odd.alerts(others)[0].text
    most = NodePlacement(identity(), PLACEMENT, damaged=False, random=NUMBER)
    others = {"n2": OTHER.digest, "n3": PLACEMENT.digest}
    assert most.refusal(others) == ""
    (alert,) = most.alerts(others)
    assert "n1 and n2 belong to different clusters" in alert.text and "is not serving" not in alert.text


def introduction(cluster_id: str, *rows: list[str]) -> Introduction:
    """The Introduction of a node that runs an earlier release."""
    return Introduction("demo", "n2", 1, {}, cluster_id, [*rows])


def test_a_placement_of_an_earlier_version_keeps_its_digest() -> None:
    """Otherwise nodes of both versions would take each other for another cluster."""
    own = NodePlacement(identity(), None, damaged=False, random=NUMBER)
    own.heartbeat("n2", PLACEMENT.digest)
    own.receive(introduction(ID, *PLACEMENT.rows()))
    taken = own.decide().placement
    assert taken is not None and taken.digest == PLACEMENT.digest and not taken.even
    assert PLACEMENT.digest == "368ca19f21ddbb926926fd86a292fd37"


def test_malformed_placements_are_refused() -> None:
    own = NodePlacement(identity(), None, damaged=False, random=NUMBER)
    with pytest.raises(ValueError, match="group 0"):
        own.receive(introduction(ID, ["n1", "n1", "n1"]))
    with pytest.raises(ValueError, match="'no id' is not the id of a cluster"):
        own.receive(introduction("no id", ["n1", "n2", "n3"]))
    own.receive(introduction(""))
    assert own.digest == ""
