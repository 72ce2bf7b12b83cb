"""The routing table: which entry counts when gossip processes publish different ones."""

from __future__ import annotations

from connserver.cluster.messages import RouteEntry, Routes
from connserver.cluster.routes import OWNER_TIMEOUT_S, RouteTable


def entry(
    *, grant: int = 1, view: int = 0, era: int = 1, node: str = "n1", state: str = "ready", group: int = 0
) -> RouteEntry:
    reason = "" if state == "ready" else "its worker died"
    return RouteEntry(
        group, 0, 65_535, era, view, grant, node, f"ipc://{node}-{grant}", ["n1", "n2"], state, reason
    )


def routes(*entries: RouteEntry, sender: str = "n1", digest: str = "demo") -> Routes:
    return Routes(digest, sender, 1, list(entries))


def test_the_entry_with_the_greatest_era_view_and_grant_wins() -> None:
    table = RouteTable("demo", 1)
    assert table.merge(routes(entry(view=3, grant=5)), 0.0) == [entry(view=3, grant=5)]
    assert table.merge(routes(entry(view=2, grant=9), sender="n2"), 0.1) == []
    assert table.merge(routes(entry(view=3, grant=4), sender="n2"), 0.2) == []
    newer = entry(view=4, grant=1, node="n2")
    assert table.merge(routes(newer, sender="n3"), 0.3) == [newer]
    newest = entry(era=2, view=0, grant=1)
    assert table.merge(routes(newest, sender="n3"), 0.4) == [newest]
    assert table.entry(0) == newest
    table.check_invariants()


def test_a_nodes_own_entry_wins_over_equal_ones() -> None:
    table = RouteTable("demo", 1)
    table.merge(routes(entry(), sender="n1"), 10.0)
    down = entry(state="unavailable")
    assert table.merge(routes(down, sender="n2"), 11.0) == []
    assert table.entry(0) == entry()
    assert table.merge(routes(down, sender="n1"), 11.5) == [down]
    assert table.merge(routes(entry(), sender="n2"), 12.0) == []


def test_entries_from_other_nodes_are_accepted_once_the_owner_is_silent() -> None:
    table = RouteTable("demo", 1)
    table.merge(routes(entry(), sender="n1"), 10.0)
    down = entry(state="unavailable")
    assert table.merge(routes(down, sender="n2"), 10.0 + OWNER_TIMEOUT_S + 0.1) == [down]


def test_an_entry_of_another_node_can_be_replaced_by_any_node() -> None:
    table = RouteTable("demo", 1)
    starting = entry(state="starting")
    table.merge(routes(starting, sender="n2"), 0.0)
    assert table.merge(routes(entry(), sender="n3"), 0.1) == [entry()]


def test_tables_of_another_configuration_and_unknown_groups_are_ignored() -> None:
    table = RouteTable("demo", 1)
    assert table.merge(routes(entry(), digest="other"), 0.0) == []
    assert table.merge(routes(entry(group=-1)), 0.0) == []
    assert table.entry(0) is None and not table.complete


def test_a_table_is_complete_with_an_entry_for_every_group() -> None:
    table = RouteTable("demo", 2)
    table.merge(routes(entry(group=0)), 0.0)
    assert not table.complete
    table.merge(routes(entry(group=1, state="starting")), 0.1)
    assert table.complete
    assert table.merge(routes(entry(group=2)), 0.1), "a group was divided"
