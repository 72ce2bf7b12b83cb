"""How a plugin change passes consent to workers, waits for their scans, and treats the other groups."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from connserver.admin.operations import ignore
from connserver.admin.plugins.consent import ConsentMissing
from connserver.admin.plugins.folders import describe_pending_reloads, pack_folder
from connserver.admin.plugins.operations import detach_plugin, reload_plugin, roll_back_plugin
from connserver.errors import ClusterError, Retryable
from tests.support.plugin_cluster import CHECK, HARM, PRELOAD, RESET, SWITCH, PluginCluster
from tests.support.plugin_folders import plugin_folder


def planning(**plan: object) -> PluginCluster:
    cluster = PluginCluster(toys="old")
    cluster.plan_extras = {"digest": "new", **plan}
    return cluster


def record_changes(cluster: PluginCluster) -> list[dict[str, Any]]:
    sent: list[dict[str, Any]] = []
    cluster.on_request = lambda command, arguments: "action" in arguments and sent.append(arguments)
    return sent


@pytest.mark.parametrize(("plan", "yes"), [({"impacts": [HARM]}, True), ({"resets": [RESET]}, False)])
def test_harm_stops_everything_but_a_detach_before_the_preload(plan: dict[str, object], yes: bool) -> None:
    cluster = planning(**plan)
    with pytest.raises(
        ConsentMissing,
        match="harm needs your consent; nothing was changed",
        check=lambda error: error.arguments == ["allow_harm"],
    ):
        roll_back_plugin(cluster, "toys", "all", yes)
    assert {command for command, _, _ in cluster.requests} == {CHECK}
    assert detach_plugin(cluster, "toys").groups == [0, 1]


@pytest.mark.parametrize("tests_values", [False, True])
def test_only_a_primary_that_tests_values_gets_the_consent(tests_values: bool) -> None:
    cluster = planning(impacts=[HARM], resets=[RESET], tests_values=tests_values)
    sent = record_changes(cluster)
    roll_back_plugin(cluster, "toys", "0", approve=ignore)
    requests = zip(cluster.requests, sent, strict=True)
    consents = {request: list(each["accepted"]) for request, each in requests if "accepted" in each}
    receivers = [(PRELOAD, 0, "n1"), (SWITCH, 0, "n1")] if tests_values else []
    assert consents == {request: [HARM["text"], "toy.parts"] for request in receivers}


def test_the_report_names_who_was_harmed_at_the_switch() -> None:
    cluster = planning(impacts=[HARM])
    later = [HARM | {"affected": ["user bob"]}]
    report = roll_back_plugin(cluster, "toys", approve=lambda _: cluster.plan_extras.update(impacts=later))
    assert [harm.affected for harm in report.harms] == [("user bob",)]


def test_the_consent_to_a_partial_change_is_audited() -> None:
    cluster = planning(impacts=[HARM])
    cluster.rejects = {(SWITCH, 1, "n2")}
    with pytest.raises(ClusterError, match="was done in group 0"):
        roll_back_plugin(cluster, "toys", allow_harm=True)
    assert cluster.audited[0][1]["allow_harm"]


@pytest.mark.parametrize("command", [CHECK, PRELOAD, SWITCH])
def test_a_long_scan_shows_progress_and_leaves_time_for_a_failover(command: str) -> None:
    cluster, steps = planning(), []
    cluster.scan_for(300, command, then=Retryable("no primary"))
    assert roll_back_plugin(cluster, "toys", show=steps.append).groups == [0, 1]
    assert "group 0: still checking: 299 of 300 objects" in steps


@pytest.mark.parametrize(
    ("groups", "digest", "expected"),
    [
        ("all", "old", [("announce", 1), ("reload", 0), ("reload", 1)]),
        ("1", "old", [("announce", 0), ("reload", 1)]),
        ("1", "new", [("reload", 1)]),
    ],
)
def test_other_groups_get_the_migrations_between_preload_and_switch(
    tmp_path: Path, groups: str, digest: str, expected: list[tuple[str, int]]
) -> None:
    cluster = planning(needs_announcement=True)
    cluster.plugins[0] = replace(cluster.plugins[0], digest=digest)
    sent = record_changes(cluster)
    reload_plugin(cluster, "toys", str(plugin_folder(tmp_path, "toys", "")), groups)
    assert [(each["action"], each["group"]) for each in sent[-len(cluster.switched_groups) :]] == expected
    assert len({(each["name"], each["code"], each["folder"]) for each in sent}) == 1


@pytest.mark.parametrize(
    ("splits_before", "announced"),
    [(("announce", 1), [1, 1, 2]), (("reload", 1), [1])],
    ids=["early", "late"],
)
def test_a_group_that_splits_off_is_included_although_the_routes_lag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, splits_before: tuple[str, int], announced: list[int]
) -> None:
    folder = plugin_folder(tmp_path, "toys", "")
    digest = pack_folder(folder).digest
    cluster = planning(needs_announcement=True, digest=digest)
    cluster.plugins.append(replace(cluster.plugins[1], group=2))
    sent = []

    def split(command: str, arguments: dict[str, Any]) -> None:
        if command == SWITCH:
            sent.append((arguments["action"], arguments["group"]))
            if arguments["action"] == "reload":
                cluster.set_plugin(arguments["group"], digest=digest)
        if splits_before in sent:
            cluster.group_count = 3

    def update_routes(seconds: float) -> None:
        cluster.first_partitions = (0, 32_768, 49_152)

    cluster.on_request = split
    monkeypatch.setattr(cluster.clock, "sleep", update_routes)
    reload_plugin(cluster, "toys", str(folder))
    assert sent == [("announce", group) for group in announced] + [("reload", group) for group in range(3)]


def test_calls_between_versions_count_only_if_a_group_keeps_the_replaced_one() -> None:
    cluster = planning(canary_impacts=[HARM | {"text": "Calls fail."}])
    with pytest.raises(ClusterError, match="Calls fail"):
        roll_back_plugin(cluster, "toys", "1")
    assert roll_back_plugin(cluster, "toys", "1", allow_harm=True).warnings == ["Calls fail."]
    assert not roll_back_plugin(cluster, "toys").warnings
    cluster.plugins[0] = replace(cluster.plugins[0], digest="new")
    assert not roll_back_plugin(cluster, "toys", "1").warnings


def test_a_start_gives_the_verdict_of_all_groups_unless_that_takes_long(tmp_path: Path) -> None:
    cluster, folders = planning(impacts=[HARM], tests_values=True), [plugin_folder(tmp_path, "toys", "")]
    _, verdict, harm = describe_pending_reloads(cluster, folders, "cs plugin reload")
    assert verdict.endswith("--allow-harm") and harm == "  It cannot read 4 toys."
    cluster.scan_for(12, CHECK)
    _, advice = describe_pending_reloads(cluster, folders, "cs plugin reload")
    assert "run `cs plugin reload --dry-run toys " in advice


@pytest.mark.parametrize("raises_schema", [False, True])
def test_only_a_higher_schema_waits_for_a_rollback_to_finish(tmp_path: Path, raises_schema: bool) -> None:
    cluster, steps = planning(raises_schema=raises_schema), []
    finished_at = cluster.clock.monotonic() + 200
    cluster.rewriting = lambda: max(round(finished_at - cluster.clock.monotonic()), 0)
    reload_plugin(cluster, "toys", str(plugin_folder(tmp_path, "toys", "")), show=steps.append)
    assert (cluster.rewriting() == 0) == raises_schema
    assert any("rewrite 2 objects" in step for step in steps) == raises_schema


def test_a_stalled_rewrite_ends_the_reload(tmp_path: Path) -> None:
    cluster = planning(raises_schema=True)
    cluster.rewriting = lambda: 1
    with pytest.raises(ClusterError, match="no progress"):
        reload_plugin(cluster, "toys", str(plugin_folder(tmp_path, "toys", "")))
    assert not cluster.switched_groups


def test_a_second_canary_with_migrations_is_harmful(tmp_path: Path) -> None:
    cluster = planning(needs_announcement=True)
    cluster.plugins[0] = replace(cluster.plugins[0], digest="canary")
    with pytest.raises(ConsentMissing, match="Group 0 runs a third version"):
        reload_plugin(cluster, "toys", str(plugin_folder(tmp_path, "toys", "")), "1")


def test_a_refused_rollback_says_that_a_migration_takes_a_new_version() -> None:
    with pytest.raises(ConsentMissing, match="a migration takes a new version"):
        roll_back_plugin(planning(impacts=[HARM]), "toys")
