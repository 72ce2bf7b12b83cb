"""What `status` says of each replica of a group, and why a group is not served."""

from __future__ import annotations

import pytest

from connserver.cluster.admin_api.base import to_document
from connserver.cluster.messages import GroupPosition, RouteEntry
from connserver.protocol.records import replace
from gossip.admin.replica_status import group_commit, members, needs_recovery, positions, why
from tests.support.cluster_state import NAMES, cluster_state, row


def entry(state: str = "ready", reason: str = "") -> RouteEntry:
    return RouteEntry(0, 0, 65535, 1, 0, 5, "n1", "ipc://w", list(NAMES), state, reason)


def test_each_replica_has_its_row_in_the_order_of_the_placement() -> None:
    rows = {"n3": row(head=8, commit=6), "n1": row(head=12, commit=10), "n2": row(head=11, commit=9)}
    shown = members(cluster_state(rows), entry())
    assert [(member.node, member.lag, member.commit) for member in shown] == [
        ("n1", 0, 10),
        ("n2", 0, 9),
        ("n3", 2, 6),
    ]
    assert to_document(shown[0]) == {
        "node": "n1",
        "status": "normal",
        "commit": 10,
        "head": 12,
        "lag": 0,
        "archived": 7,
        "ready": True,
        "problem": "",
    }


def test_replicas_of_dead_nodes_have_no_numbers() -> None:
    rows = dict.fromkeys(NAMES, row())
    seen = cluster_state(rows, {"n2": "dead"}, old=["n3"])
    assert list(positions(seen, entry())) == ["n1"]
    unknown = members(seen, entry())[1:]
    assert [member.status for member in unknown] == ["unknown", "unknown"]
    assert {member.lag for member in unknown} == {None} and not any(m.ready for m in unknown)


def test_the_commit_is_that_of_the_newest_era() -> None:
    assert group_commit({"n1": row(commit=90), "n2": row(commit=5, era=2)}) == 5
    assert group_commit({}) == 0


@pytest.mark.parametrize(("flags", "expected"), [((False, False), False), ((False, True), True)])
def test_a_group_needs_recovery_if_any_replica_says_so(flags: tuple[bool, ...], expected: bool) -> None:
    rows = {name: replace(row(), needs_recovery=flag) for name, flag in zip(NAMES, flags, strict=False)}
    assert needs_recovery(rows) is expected


def test_a_group_that_is_served_needs_no_reason() -> None:
    rows = {"n1": row(), "n2": row(), "n3": row("recovering", problem="it lost its disk")}
    assert why(cluster_state(rows), entry()) == ""


@pytest.mark.parametrize(
    ("rows", "reason", "wanted"),
    [
        (
            {"n1": row("recovering"), "n2": row("recovering"), "n3": row("view_change")},
            "w-n1-0 has not attached yet",
            "w-n1-0 has not attached yet; n1 and n2 have lost their logs: see `cs-cluster recover 0`",
        ),
        (
            {"n1": row(problem="the archive is ahead"), "n2": row()},
            "w-n1-0 is loading",
            "w-n1-0 is loading; n1: the archive is ahead",
        ),
        (
            {
                "n1": replace(row("recovering", problem="see `cs-cluster recover`"), needs_recovery=True),
                "n2": row("recovering"),
            },
            "see `cs-cluster recover`",
            "see `cs-cluster recover`",
        ),
        (
            {name: row(ready=False) for name in NAMES},
            "w-n1-0 has not attached yet",
            "w-n1-0 has not attached yet; no worker is ready to take over",
        ),
        ({"n1": row(), "n2": row(ready=False)}, "another replica takes over", "another replica takes over"),
        ({}, "there is no placement yet", "there is no placement yet"),
    ],
)
def test_why_a_group_is_not_served(rows: dict[str, GroupPosition], reason: str, wanted: str) -> None:
    assert why(cluster_state(rows), entry("unavailable", reason)) == wanted
