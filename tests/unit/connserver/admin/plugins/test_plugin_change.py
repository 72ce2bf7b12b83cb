"""Plugin changes are checked everywhere first, and then made group by group."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from connserver.admin.plugins.change import Change, parse_groups
from connserver.admin.plugins.folders import (
    describe_modified_sources,
    describe_pending_reloads,
    pack_folder,
    plan_reload,
)
from connserver.admin.plugins.retries import wait_until_served
from connserver.admin.plugins.rollout import roll_out
from connserver.devtools.reloader import sync_plugins
from connserver.errors import ClusterError, DeliversAgain, OutcomeUnknown, Retryable
from connserver.plugin.package import Package
from tests.support.plugin_cluster import CHECK, INVISIBLE, LIST, PRELOAD, SWITCH, PluginCluster
from tests.support.plugin_folders import plugin_folder

BOTH_GROUPS = (0, 1)
DETACH = Change(action="detach", name="toys")
ROLLBACK = Change(action="rollback", name="toys")


def test_every_node_and_group_checks_a_change_before_the_first_switches() -> None:
    cluster = PluginCluster(toys="d")
    rollout = roll_out(cluster, DETACH, BOTH_GROUPS)
    assert cluster.requests == [
        (CHECK, 0, "n2"),
        (CHECK, 0, "n3"),
        (CHECK, 0, "n1"),
        (CHECK, 1, "n2"),
        (SWITCH, 0, "n1"),
        (SWITCH, 1, "n2"),
    ]
    assert (rollout.name, rollout.old_versions, rollout.new_version, rollout.groups) == (
        "toys",
        ["1.0"],
        "2.0",
        [0, 1],
    )


@pytest.mark.parametrize("lacks_change", [False, True])
def test_a_group_that_splits_off_during_a_rollout_gets_the_change_once(lacks_change: bool) -> None:
    cluster = PluginCluster(toys="d")

    def split(command: str, arguments: dict[str, Any]) -> None:
        if command == SWITCH:
            if lacks_change and arguments["group"] == 0:
                cluster.plugins.append(replace(cluster.plugins[0], group=2))
            cluster.first_partitions = (0, 32_768, 16_384)
            cluster.plugins = [row for row in cluster.plugins if row.group != arguments["group"]]

    cluster.on_request = split
    rollout = roll_out(cluster, DETACH, BOTH_GROUPS)
    changed = cluster.switched_groups
    assert changed == rollout.groups == ([0, 1, 2] if lacks_change else [0, 1])


def test_routes_are_reported_as_unreachable_if_only_some_groups_get_the_plugin() -> None:
    attach = Change(action="attach")
    assert roll_out(PluginCluster(), attach, [1]).unreachable_routes == ["POST /ring"]
    assert roll_out(PluginCluster(), attach, BOTH_GROUPS).unreachable_routes == []
    assert roll_out(PluginCluster(toys="d"), DETACH, [1]).unreachable_routes == []


@pytest.mark.parametrize(("objection", "switched"), [(DeliversAgain, []), (ClusterError, [0])])
def test_a_canary_is_refused_for_the_receipts_of_other_groups(objection: type, switched: list[int]) -> None:
    cluster = PluginCluster(toys="d")
    cluster.fixed_kinds = ["shop-owner"]

    def refuse(command: str, arguments: dict[str, Any]) -> None:
        if command == CHECK and arguments["group"] == 1:
            raise objection("any text")

    cluster.on_request = refuse
    with suppress(ClusterError):
        roll_out(cluster, Change(action="reload", name="toys", package=Package("e", b"", 1)), [0])
    assert cluster.switched_groups == switched


def preloads(cluster: PluginCluster) -> list[str]:
    return [f"{node}-{group}" for command, group, node in cluster.requests if command == PRELOAD]


def test_every_live_worker_imports_a_version_before_the_first_switch_and_backups_first() -> None:
    cluster = PluginCluster(toys="d")
    cluster.dead_nodes = {"n3"}
    roll_out(cluster, ROLLBACK, BOTH_GROUPS)
    assert preloads(cluster) == ["n2-0", "n1-0", "n1-1", "n2-1"]
    assert [command for command, _, _ in cluster.requests[-2:]] == [SWITCH, SWITCH]


def test_nothing_is_preloaded_by_a_dry_run() -> None:
    cluster = PluginCluster(toys="d")
    roll_out(cluster, ROLLBACK, BOTH_GROUPS, dry_run=True)
    assert not preloads(cluster)


@pytest.mark.parametrize(("fatal", "node"), [(PRELOAD, "n2"), (SWITCH, "n1")])
def test_a_version_that_ends_a_worker_is_not_sent_again(fatal: str, node: str) -> None:
    cluster = PluginCluster(toys="d")

    def crash(command: str, arguments: dict[str, Any]) -> None:
        if command == fatal:
            cluster.set_worker(0, node, pid=8, last_end="killed by SIGSEGV")
            cluster.grant += 1
            raise OutcomeUnknown("the worker exited before it answered")

    cluster.on_request = crash
    with pytest.raises(ClusterError, match=f"w-{node}-0 ended .*SIGSEGV.* is back on the stored version"):
        roll_out(cluster, ROLLBACK, BOTH_GROUPS)
    assert [request for request in cluster.requests if request[0] == fatal] == cluster.requests[-1:]


@pytest.mark.parametrize(
    ("fields", "reason"), [({"state": "backoff"}, "is not ready"), ({"pid": 8}, "was restarted just after")]
)
def test_no_second_worker_is_risked_after_one_went_down(
    monkeypatch: pytest.MonkeyPatch, fields: dict[str, object], reason: str
) -> None:
    monkeypatch.setattr("connserver.admin.plugins.retries.FAILOVER_TIMEOUT_S", 0)
    cluster = PluginCluster(toys="d")
    cluster.on_request = lambda command, _: command == PRELOAD and cluster.set_worker(0, "n2", **fields)
    with pytest.raises(ClusterError, match=f"w-n2-0 {reason}.*blocked_plugin.*nothing was changed"):
        roll_out(cluster, Change(action="reload", name="toys"), BOTH_GROUPS)
    assert preloads(cluster) == ["n2-0"]


def test_a_rollback_does_without_the_backups_that_the_deployed_version_crashes() -> None:
    cluster = PluginCluster(toys="d")
    cluster.set_worker(0, "n3", state="failed")
    cluster.on_request = lambda command, _: command == PRELOAD and cluster.set_worker(0, "n2", pid=8)
    roll_out(cluster, ROLLBACK, [0])
    assert preloads(cluster) == ["n2-0", "n1-0"] and cluster.switched_groups == [0]
    assert (CHECK, 0, "n3") not in cluster.requests


def test_a_warning_of_several_groups_is_reported_once() -> None:
    cluster = PluginCluster(toys="d")
    cluster.plan_extras = {"warnings": ["nothing is solid"]}
    assert list(map(str, roll_out(cluster, DETACH, BOTH_GROUPS).findings)) == ["nothing is solid"]


def test_a_group_is_awaited_if_a_restarted_node_does_not_know_of_its_split_yet() -> None:
    cluster = PluginCluster(toys="d")
    cluster.stamp = cluster.read_stamp()
    both, cluster.first_partitions = cluster.first_partitions, (0,)
    cluster.clock.sleep = lambda seconds: setattr(cluster, "first_partitions", both)
    wait_until_served(cluster, 1)
    assert cluster.first_partitions == both
    with pytest.raises(ClusterError, match="there is no partition group 2"):
        wait_until_served(cluster, 2)


def test_dead_nodes_are_ignored() -> None:
    cluster = PluginCluster(toys="d")
    cluster.dead_nodes = {"n3"}
    roll_out(cluster, DETACH, BOTH_GROUPS)
    assert not any(node == "n3" for _, _, node in cluster.requests)


@pytest.mark.parametrize(("group", "node"), [(0, "n3"), (0, "n1"), (1, "n2")])
def test_after_one_refusal_nothing_is_changed(group: int, node: str) -> None:
    cluster = PluginCluster(toys="d")
    cluster.rejects = {(CHECK, group, node)}
    with pytest.raises(ClusterError) as caught:
        roll_out(cluster, DETACH, BOTH_GROUPS)
    assert str(caught.value) == f"it says no (group {group} on {node}); nothing was changed"
    assert not cluster.switched_groups


def test_a_partial_change_names_the_changed_groups_and_the_next_command(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = PluginCluster(toys="d")
    cluster.rejects = {(SWITCH, 1, "n2")}
    change = Change(action="reload", name="toys", package=pack_folder(folder), folder=str(folder))
    with pytest.raises(ClusterError) as caught:
        roll_out(cluster, change, BOTH_GROUPS)
    message = str(caught.value)
    assert "The reload was done in group 0 and not in the others" in message
    assert "Repeat the command" in message
    assert "nothing was changed" not in message
    cluster = PluginCluster(toys="d")
    cluster.rejects = {(SWITCH, 0, "n1")}
    with pytest.raises(ClusterError, match=r"it says no; nothing was changed \(group 0\)"):
        roll_out(cluster, change, BOTH_GROUPS)


@pytest.mark.parametrize("command", [LIST, CHECK])
@pytest.mark.parametrize("group", [0, 1])
def test_a_worker_that_crashes_at_a_check_has_changed_nothing(command: str, group: int) -> None:
    cluster = PluginCluster(toys="d")
    cluster.crashes_at = command, group
    with pytest.raises(
        ClusterError, match=rf"died before it answered \(.*group {group}.*; nothing was changed$"
    ):
        roll_out(cluster, DETACH, BOTH_GROUPS)


def test_a_worker_that_crashes_at_a_change_may_have_made_it() -> None:
    cluster = PluginCluster(toys="d")
    cluster.crashes_at = SWITCH, 0
    with pytest.raises(ClusterError, match=r"may or may not .* \(group 0; `cs-cluster plugin list` shows"):
        roll_out(cluster, DETACH, BOTH_GROUPS)
    cluster.crashes_at = SWITCH, 1
    with pytest.raises(
        ClusterError, match=r"was done in group 0 and perhaps in group 1.* repeat the command"
    ):
        roll_out(cluster, DETACH, BOTH_GROUPS)


@pytest.mark.parametrize("command", [LIST, CHECK, SWITCH])
@pytest.mark.parametrize("group", [0, 1])
def test_one_crash_of_a_worker_does_not_abort_a_change(command: str, group: int) -> None:
    cluster = PluginCluster(toys="d")
    cluster.crashes_at, cluster.crashes_left = (command, group), 1
    assert roll_out(cluster, DETACH, BOTH_GROUPS).groups == [0, 1]
    assert cluster.switched_groups == ([0, 1] if command != SWITCH else sorted([0, 1, group]))


@pytest.mark.parametrize("command", [LIST, CHECK, SWITCH])
def test_requests_are_repeated_while_routes_name_an_exited_worker(command: str) -> None:
    cluster = PluginCluster(toys="d")
    failures = iter(range(5))

    def fail(requested: str, arguments: dict[str, Any]) -> None:
        if (requested, arguments["group"]) == (command, 0) and next(failures, None) is not None:
            raise Retryable("group 0 has no primary worker on n1")

    cluster.on_request = fail
    assert roll_out(cluster, DETACH, BOTH_GROUPS).groups == [0, 1]
    assert next(failures, None) is None


def test_a_change_is_not_repeated_if_its_worker_crashed_after_it() -> None:
    cluster = PluginCluster(toys="d")

    def commit_and_crash(command: str, arguments: dict[str, Any]) -> None:
        if command == SWITCH and cluster.revision == 4:
            cluster.revision, cluster.plugins = 5, []
            raise OutcomeUnknown("the worker died before it answered")

    cluster.on_request = commit_and_crash
    assert roll_out(cluster, DETACH, [0]).new_version == "2.0"
    assert cluster.switched_groups == [0]


def test_a_rollback_is_not_repeated_if_its_reply_is_lost() -> None:
    """A second rollback would switch forward again."""
    cluster = PluginCluster(toys="new")

    def commit_without_reply(command: str, arguments: dict[str, Any]) -> None:
        if command == SWITCH and cluster.revision == 4:
            cluster.revision = 5
            cluster.plugins[0] = replace(cluster.plugins[0], digest="")
            raise OutcomeUnknown("the worker of group 0 did not answer within 30 s")

    cluster.on_request = commit_without_reply
    assert roll_out(cluster, Change(action="rollback", name="toys"), [0]).groups == [0]
    assert cluster.switched_groups == [0]


def test_a_change_that_outlasts_its_request_is_awaited_and_not_sent_again() -> None:
    cluster, polls = PluginCluster(toys="new"), []

    def index_slowly(command: str, arguments: dict[str, Any]) -> None:
        if command == SWITCH:
            cluster.is_changing = True
            raise OutcomeUnknown("the worker of group 0 did not answer within 30 s")
        if command == LIST and cluster.is_changing:
            polls.append(command)
            if len(polls) == 3:
                cluster.is_changing, cluster.revision, cluster.plugins = False, 5, []

    cluster.on_request = index_slowly
    assert roll_out(cluster, DETACH, [0]).groups == [0] == cluster.switched_groups


def test_a_rollback_to_different_versions_is_refused() -> None:
    cluster = PluginCluster(toys="d")
    for group in BOTH_GROUPS:
        cluster.set_plugin(group, previous=f"{group}.0", previous_digest=f"d{group}")
    rollback = Change(action="rollback", name="toys")
    with pytest.raises(
        ClusterError, match=r"toys: 0.0 \(d0\) in group 0; 1.0 \(d1\) in group 1\. .*--groups"
    ):
        roll_out(cluster, rollback, BOTH_GROUPS)
    assert not cluster.switched_groups
    assert roll_out(cluster, rollback, [1]).groups == [1]


@pytest.mark.parametrize(
    ("group", "expected"),
    [
        (0, "may have been done in group 0.* repeat the command"),
        (1, "done in group 0 and perhaps .* repeat the command"),
    ],
)
def test_an_interrupted_change_names_the_next_command(group: int, expected: str) -> None:
    cluster, steps = PluginCluster(toys="d"), []

    def interrupt(command: str, arguments: dict[str, Any]) -> None:
        if (command, arguments["group"]) == (SWITCH, group):
            raise KeyboardInterrupt

    cluster.on_request = interrupt
    with pytest.raises(KeyboardInterrupt, match=expected):
        roll_out(cluster, DETACH, BOTH_GROUPS, show=steps.append)
    assert steps[-1].startswith(f"switching group {group} ({group + 1} of 2)")


@pytest.mark.parametrize("step", [CHECK, PRELOAD])
def test_an_interruption_before_the_switch_says_that_nothing_changed(step: str) -> None:
    cluster = PluginCluster(toys="d")

    def interrupt(command: str, arguments: dict[str, Any]) -> None:
        if (command, arguments["group"]) == (step, 1):
            raise KeyboardInterrupt

    cluster.on_request = interrupt
    with pytest.raises(KeyboardInterrupt, match="nothing was changed"):
        roll_out(cluster, ROLLBACK, BOTH_GROUPS)
    assert not cluster.switched_groups


def test_groups_that_have_the_change_already_are_skipped(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    package = pack_folder(folder)
    cluster = PluginCluster(toys="d")
    cluster.plugins[0] = replace(cluster.plugins[0], digest=package.digest)
    rollout = roll_out(
        cluster, Change(action="reload", name="toys", package=package, folder=str(folder)), BOTH_GROUPS
    )
    assert (rollout.groups, rollout.skipped_groups) == ([1], [0])
    del cluster.plugins[1]
    rollout = roll_out(cluster, DETACH, BOTH_GROUPS)
    assert (rollout.groups, rollout.skipped_groups) == ([0], [1])


def test_a_start_names_plugins_whose_files_differ_from_the_running_code(tmp_path: Path) -> None:
    names = ("toys", "same", "moved")
    folders = [plugin_folder(tmp_path / name, name, "") for name in names]
    cluster = PluginCluster(toys="old", same=pack_folder(folders[1]).digest, moved="old")
    for folder in folders[:2]:
        cluster.set_folder(folder.name, folder)
    lines = describe_pending_reloads(cluster, [*folders, tmp_path / "nowhere"], "cs plugin reload")
    assert len(lines) == 2
    assert lines[0].startswith("plugin toys: its files differ") and "`cs plugin reload toys`" in lines[0]
    assert f"`cs plugin reload moved {folders[2]}`" in lines[1]


def test_a_version_that_was_rolled_back_is_not_offered_for_a_reload(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = PluginCluster(toys="old")
    change = Change(action="reload", name="toys", package=pack_folder(folder), folder=str(folder))
    roll_out(cluster, change, BOTH_GROUPS)
    roll_out(cluster, ROLLBACK, BOTH_GROUPS)
    (listed,) = describe_modified_sources(cluster, cluster.plugins)
    (at_start,) = describe_pending_reloads(cluster, [folder], "cs plugin reload")
    assert "was rolled back" in listed and "was rolled back" in at_start
    plugin_folder(folder, "toys", "# corrected")
    (listed,) = describe_modified_sources(cluster, cluster.plugins)
    assert "`cs-cluster plugin reload toys` loads it" in listed


def test_invisible_fields_are_reported_before_and_after_a_change(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = PluginCluster(toys="old")
    cluster.invisible = [INVISIBLE]
    change = Change(action="reload", name="toys", package=pack_folder(folder), folder=str(folder))
    (both,) = roll_out(cluster, change, [0, 1], dry_run=True).findings
    assert (both.code, both.count) == ("invisible", 4)
    _, what = describe_pending_reloads(cluster, [folder], "cs plugin reload")
    assert (
        "toy: colour" in what and "in at least 2 objects" in what
    )  # one group does not know the number of all
    assert not cluster.switched_groups
    assert sync_plugins(cluster, {folder: 250}).invisible["toys"][0].objects == 4


def test_a_start_reports_that_the_group_with_the_objects_would_refuse_a_changed_option(
    tmp_path: Path,
) -> None:
    cluster = PluginCluster(toys="old")
    cluster.fixed_kinds = ["laps-ranking"]
    cluster.rejects = {(CHECK, 1, "n2")}
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    _, why = describe_pending_reloads(cluster, [folder], "cs plugin reload")
    assert why == "  but that would fail: it says no (group 1 on n2)"


def test_backups_check_a_change_with_the_revision_of_the_primary() -> None:
    """A backup that has not applied the change before this one would judge by the old plugins."""
    cluster = PluginCluster(toys="d")
    behind = iter(range(3))

    def lag(command: str, arguments: dict[str, Any]) -> None:
        if arguments.get("node") == "n3" and next(behind, None) is not None:
            assert arguments["revision"] == cluster.revision
            raise Retryable("this replica has not applied the last plugin changeyet")

    cluster.on_request = lag
    assert roll_out(cluster, DETACH, BOTH_GROUPS).groups == [0, 1]
    assert next(behind, None) is None


@pytest.mark.parametrize(("text", "groups"), [("all", [0, 1]), ("1", [1]), ("1,0,1", [0, 1])])
def test_the_groups_option_is_parsed(text: str, groups: list[int]) -> None:
    assert parse_groups(PluginCluster(), text) == groups


@pytest.mark.parametrize("text", ["", "x", "2", "-1", "0,"])
def test_invalid_groups_are_refused(text: str) -> None:
    with pytest.raises(ClusterError, match="--groups"):
        parse_groups(PluginCluster(), text)


def test_reloading_a_directory_suggests_the_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "plugin").mkdir()
    (tmp_path / "plugin" / "plugin.toml").touch()
    monkeypatch.chdir(tmp_path)
    cluster = PluginCluster(toys="a")
    with pytest.raises(ClusterError, match=r"is a directory.*\(toys\).*reload NAME plugin`"):
        plan_reload(cluster, "plugin", None, "all")
    cluster.set_folder("toys", (tmp_path / "plugin").resolve())
    with pytest.raises(ClusterError, match="`cs-cluster plugin reload toys`"):
        plan_reload(cluster, "plugin", None, "all")
