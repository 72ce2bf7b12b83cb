"""The placement: dealt out evenly, equal everywhere, and compared with care."""

from __future__ import annotations

from collections import Counter

import pytest

from connserver.cluster.messages import GroupPosition
from connserver.protocol.records import replace
from gossip.consensus.protocol import first_view
from gossip.placement.moves import next_move
from gossip.placement.placement import DigestComparison, compare_digests, compute, from_rows, misfit

NAMES = ("n1", "n2", "n3")
ID = "0123456789abcdef"


def test_four_groups_on_three_nodes() -> None:
    placement = compute("demo", ID, NAMES, 4)
    assert placement.groups == (
        ("n1", "n2", "n3"),
        ("n2", "n3", "n1"),
        ("n3", "n1", "n2"),
        ("n1", "n3", "n2"),
    )
    assert [placement.primary(0, view) for view in range(4)] == ["n1", "n2", "n3", "n1"]
    assert placement.groups_of("n2") == {0, 1, 2, 3}


def test_one_node_holds_everything_once() -> None:
    placement = compute("demo", ID, ("n1",), 2)
    assert placement.groups == (("n1",), ("n1",))
    assert placement.primary(0, 5) == "n1"


@pytest.mark.parametrize("nodes", [3, 4, 5, 7])
@pytest.mark.parametrize("groups", [1, 4, 64])
def test_primaries_and_replicas_are_balanced(nodes: int, groups: int) -> None:
    names = [f"n{number}" for number in range(nodes)]
    placement = compute("demo", ID, names, groups)
    primaries = Counter(dict.fromkeys(names, 0))
    primaries.update(replicas[0] for replicas in placement.groups)
    replicas = Counter(dict.fromkeys(names, 0))
    replicas.update(name for row in placement.groups for name in row)
    assert max(primaries.values()) - min(primaries.values()) <= 1
    assert max(replicas.values()) - min(replicas.values()) <= 1
    assert all(len(set(row)) == 3 for row in placement.groups)


def test_a_dead_nodes_groups_go_to_both_neighbours() -> None:
    placement = compute("demo", ID, NAMES, 64)
    successors = Counter(row[1] for row in placement.groups if row[0] == "n1")
    assert successors["n2"] == successors["n3"] == 11


def test_a_cluster_of_an_earlier_version_keeps_its_groups_where_they_are() -> None:
    """Until somebody wants them to be spread evenly."""
    groups = [("n1", "n2", "n3"), ("n2", "n3", "n1"), ("n1", "n3", "n2")]
    old = from_rows("demo", ID, groups)
    assert not old.even and compute("demo", ID, NAMES, 4).even
    assert next_move(old.groups, (*NAMES, "n4"), (*NAMES, "n4"), even=old.even) is None
    assert next_move(old.groups, (*NAMES, "n4"), (*NAMES, "n4")) is not None
    assert next_move(old.groups, ("n1", "n2", "n4"), ("n1", "n2", "n4"), even=old.even) is not None, (
        "n3 is lost"
    )


def test_a_cluster_keeps_its_digest_while_groups_move() -> None:
    placement = compute("demo", ID, NAMES, 4)
    moved = placement.with_reports([position(0, 1 << 32, "n1", "n2", "n4")])
    assert moved.digest == placement.digest
    assert len({compute(name, key, NAMES, 4).digest for name in ("demo", "x") for key in (ID, "0" * 16)}) == 4


def position(group: int, view: int, *nodes: str, era: int = 1, status: str = "normal") -> GroupPosition:
    """What a replica reports."""
    return GroupPosition(group, era, view, status, 0, 0, 0, 0, True, "", list(nodes))


def test_a_placement_survives_encoding() -> None:
    placement = compute("demo", ID, NAMES, 4).with_reports([position(1, 7 << 32, "n5")])
    assert placement.groups[1] == ("n5",)
    sent = placement.rows(), placement.since, placement.digest, placement.even
    assert from_rows("demo", ID, *sent) == placement


def test_the_newest_report_says_where_a_group_is() -> None:
    placement = compute("demo", ID, NAMES, 2)
    later, earlier = position(0, 2 << 32, *NAMES), position(0, 1 << 32 | 9, "n1", "n2", "n4")
    assert placement.with_reports([position(0, 5, *NAMES)]) is placement
    assert placement.with_reports([earlier]).groups == (("n1", "n2", "n4"), placement.groups[1])
    for reports in ([earlier, later], [later, earlier]):
        with_reports = placement.with_reports(reports)
        assert with_reports.groups == placement.groups
        assert with_reports.with_reports([earlier]) is with_reports, "it is older than what was seen"
    assert placement.with_reports([earlier, position(0, 0, "n5", era=2)]).groups[0] == ("n5",)


@pytest.mark.parametrize("status", ["blank", "forming", "following"])
def test_a_learners_report_does_not_change_the_placement(status: str) -> None:
    placement = compute("demo", ID, NAMES, 2)
    assert placement.with_reports([position(0, 1 << 32, "n1", "n2", "n4", status=status)]) is placement


def test_a_replica_that_lost_its_log_still_reports_a_later_config() -> None:
    """Its replica knows the nodes of that, but maybe not those of a later era."""
    first = from_rows("demo", ID, [["n1"]])
    lost = position(0, first_view(1), "n2", status="recovering")
    assert first.with_reports([lost]).replicas(0) == ("n2",)
    assert first.with_reports([replace(lost, era=2)]) is first


@pytest.mark.parametrize(
    "rows", [[], [[]], [["n1", "n2"]], [["n1", "n1", "n2"]], [["n1", "n2", "n3", "n4"]], [["n1"], []]]
)
def test_invalid_rows_are_refused(rows: list[list[str]]) -> None:
    with pytest.raises(ValueError, match=r"placement|placed"):
        from_rows("demo", ID, rows)


def test_a_cluster_toml_that_conflicts_with_the_placement_is_detected() -> None:
    placement = compute("demo", ID, NAMES, 4)
    assert misfit(placement, "demo", NAMES, 4) == ""
    assert misfit(placement, "demo", (*NAMES, "n4"), 4) == ""
    assert "'other'" in misfit(placement, "other", NAMES, 4)
    assert "partition_groups = 8" in misfit(placement, "demo", NAMES, 8)
    assert misfit(placement, "demo", ("n1", "n2", "n4"), 4) == "", "n4 replaces n3"
    assert "has no node n2, n3" in misfit(placement, "demo", ("n1", "n4"), 4)


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({}, DigestComparison(True, ())),
        ({"n2": "", "n3": ""}, DigestComparison(True, ())),
        ({"n2": "a", "n3": "b"}, DigestComparison(True, ("n3",))),
        ({"n2": "b", "n3": "b"}, DigestComparison(False, ("n2", "n3"))),
        ({"n2": "b"}, DigestComparison(False, ("n2",))),
        ({"n2": "b", "n3": "c"}, DigestComparison(False, ("n2", "n3"))),
    ],
)
def test_the_majority_serves_when_placements_differ(
    others: dict[str, str], expected: DigestComparison
) -> None:
    assert compare_digests("a", others) == expected
