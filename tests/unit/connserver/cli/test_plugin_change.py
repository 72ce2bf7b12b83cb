"""Changes of plugins in a cluster: checked everywhere first, then made group by group."""

from __future__ import annotations

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any, cast

import pytest
from click.testing import CliRunner, Result

from connserver.admin.client import Admin
from connserver.cli.host import deletions
from connserver.cli.plugins import commands
from connserver.cli.plugins.change import Change, apply, follow_files, groups_of, package_of
from connserver.cli.plugins.differing import differing
from connserver.cli.plugins.folders import reload_of
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.admin_api.status import ListRoutes, RoutingTable
from connserver.config import ClusterConfig
from connserver.errors import OUTCOME_UNKNOWN, OUTCOME_UNKNOWN_CHECK_FIRST, TRY_AGAIN, ClusterError
from connserver.plugin.invisible_fields import InvisibleField
from connserver.protocol.ids import Groups, even_groups
from tests.support.plugin_folders import plugin_folder
from tests.support.status import route

NODES = ("n1", "n2", "n3")


class Cluster:
    """Two groups with primaries on n1 and n2. `refuses`: (command, group, node) that fail; `dies`: the worker
    crashes at this command, `deaths` times."""

    def __init__(self, **attached: str) -> None:
        self.asked: list[tuple[str, int, str]] = []
        self.refuses: set[tuple[str, int, str]] = set()
        self.dead: set[str] = set()
        self.dies: tuple[str, int] | None = None
        self.deaths = 99
        self.fixed_kinds: list[str] = []
        self.revision = 4
        self.groups = even_groups(2)
        self.invisible: list[InvisibleField] = []
        """What each group answers that a change makes invisible."""
        self.resets: list[dict[str, str]] = []
        """The fields that each group would reset. Workers of release 4ef248e do not send the key."""
        self.rows = [
            {"name": name, "digest": digest, "folder": f"/{name}", "group": group}
            for name, digest in attached.items()
            for group in range(2)
        ]

    def _die(self, command: str, group: int) -> None:
        if self.dies == (command, group) and self.deaths:
            self.deaths -= 1
            raise ClusterError(f"the worker died before it answered; {OUTCOME_UNKNOWN_CHECK_FIRST}")

    def ask(self, command: str, **arguments: Any) -> Any:
        self._die(command, arguments.get("group", -1))
        if command == "worker.plugin.rows":
            rows = [row for row in self.rows if row["group"] == arguments["group"]]
            return {"revision": self.revision, "plugins": rows, "fixed_kinds": self.fixed_kinds}
        if command == "status":
            return {"nodes": [{"name": n, "state": "dead" if n in self.dead else "alive"} for n in NODES]}
        assert command == "routes"
        leaders = NODES[: len(self.groups)]
        return to_document(RoutingTable([route(n, node=node) for n, node in enumerate(leaders)], version=1))

    def call(self, request: ListRoutes) -> Any:
        return request.parse_result(self.ask(request.command.name))

    def ask_within(self, timeout_s: float, command: str, /, **arguments: Any) -> Any:
        group = arguments["group"]
        node = arguments.get("node", NODES[group])
        self.asked.append((command, group, node))
        self._die(command, group)
        if (command, group, node) in self.refuses:
            raise ClusterError("it says no; nothing was changed")
        if command == "worker.plugin.set":
            assert arguments["revision"] == 4
        told: dict[str, Any] = {"name": "toys", "was": "1.0", "now": "2.0", "digest": "", "revision": 4}
        told["invisible"] = [one.row() for one in self.invisible]
        if self.resets:
            told["resets"] = self.resets
        return told | ({"way_back": "", "paths": ["POST /ring"]} if command == "worker.plugin.set" else {})


def do(cluster: Cluster, change: Change, groups: list[int] | None = None) -> Any:
    return apply(cast("Admin", cluster), change, groups if groups is not None else [0, 1])


DETACH = Change(action="detach", name="toys")


def test_every_node_and_group_checks_a_change_before_the_first_switches() -> None:
    cluster = Cluster(toys="d")
    done = do(cluster, DETACH)
    check, change = "replica.plugin.check", "worker.plugin.set"
    assert cluster.asked == [
        (check, 0, "n2"),
        (check, 0, "n3"),
        (check, 0, "n1"),
        (check, 1, "n2"),
        (change, 0, "n1"),
        (change, 1, "n2"),
    ]
    assert (done.name, done.was, done.now, done.groups) == ("toys", ["1.0"], "2.0", [0, 1])


@pytest.mark.parametrize("lacks_it", [False, True])
def test_a_group_that_comes_from_a_division_meanwhile_gets_the_change_once(lacks_it: bool) -> None:
    cluster = Cluster(toys="d")
    ask = cluster.ask_within

    def split(timeout_s: float, command: str, /, **arguments: Any) -> Any:
        if command == "worker.plugin.set":
            cluster.groups = Groups((0, 32_768, 16_384))
            # the new group has the plugins of before or after the change
            cluster.revision = 4 if lacks_it else 5
        return ask(timeout_s, command, **arguments)

    cluster.ask_within = split  # type: ignore[method-assign]
    done = do(cluster, DETACH)
    changed = [group for command, group, _ in cluster.asked if command == "worker.plugin.set"]
    assert changed == done.groups == ([0, 1, 2] if lacks_it else [0, 1])


def test_paths_are_named_if_only_some_groups_get_the_plugin() -> None:
    attach = Change(action="attach")
    assert do(Cluster(), attach, [1]).paths == ["POST /ring"]
    assert do(Cluster(), attach).paths == () == do(Cluster(toys="d"), DETACH, [1]).paths


def test_dead_nodes_are_ignored() -> None:
    cluster = Cluster(toys="d")
    cluster.dead = {"n3"}
    do(cluster, DETACH)
    assert not any(node == "n3" for _, _, node in cluster.asked)


@pytest.mark.parametrize(("group", "node"), [(0, "n3"), (0, "n1"), (1, "n2")])
def test_after_one_refusal_nothing_is_changed(group: int, node: str) -> None:
    cluster = Cluster(toys="d")
    cluster.refuses = {("replica.plugin.check", group, node)}
    with pytest.raises(ClusterError) as caught:
        do(cluster, DETACH)
    assert str(caught.value) == f"it says no (group {group} on {node}); nothing was changed"
    assert not any(command == "worker.plugin.set" for command, _, _ in cluster.asked)


def test_a_partial_change_names_the_changed_groups_and_the_next_command(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = Cluster(toys="d")
    cluster.refuses = {("worker.plugin.set", 1, "n2")}
    change = Change(action="reload", name="toys", package=package_of(folder), folder=str(folder))
    with pytest.raises(ClusterError) as caught:
        do(cluster, change)
    told = str(caught.value)
    assert "The reload was done in group 0 and not in the others" in told
    assert f"`cs-cluster plugin reload toys {folder} --groups 1`" in told
    cluster.refuses = {("worker.plugin.set", 0, "n1")}
    with pytest.raises(ClusterError, match=r"it says no; nothing was changed \(group 0\)"):
        do(cluster, change)


@pytest.mark.parametrize("command", ["worker.plugin.rows", "replica.plugin.check"])
@pytest.mark.parametrize("group", [0, 1])
def test_a_worker_that_crashes_at_a_check_has_changed_nothing(command: str, group: int) -> None:
    cluster = Cluster(toys="d")
    cluster.dies = command, group
    with pytest.raises(
        ClusterError, match=rf"died before it answered \(.*group {group}.*; nothing was changed$"
    ):
        do(cluster, DETACH)


def test_a_worker_that_crashes_at_a_change_may_have_made_it() -> None:
    cluster = Cluster(toys="d")
    cluster.dies = "worker.plugin.set", 0
    with pytest.raises(ClusterError, match=r"may or may not .* \(group 0; `cs-cluster plugin list` shows"):
        do(cluster, DETACH)
    cluster.dies = "worker.plugin.set", 1
    with pytest.raises(
        ClusterError, match=r"was done in group 0 and perhaps in group 1.* detach toys --groups 1"
    ):
        do(cluster, DETACH)


@pytest.mark.parametrize("command", ["worker.plugin.rows", "replica.plugin.check", "worker.plugin.set"])
@pytest.mark.parametrize("group", [0, 1])
def test_one_crash_of_a_worker_does_not_end_a_change(command: str, group: int) -> None:
    cluster = Cluster(toys="d")
    cluster.dies, cluster.deaths = (command, group), 1
    assert do(cluster, DETACH).groups == [0, 1]
    assert [one for name, one, _ in cluster.asked if name == "worker.plugin.set"] == (
        [0, 1] if command != "worker.plugin.set" else sorted([0, 1, group])
    )


@pytest.mark.parametrize("command", ["worker.plugin.rows", "replica.plugin.check", "worker.plugin.set"])
def test_requests_are_repeated_while_routes_name_an_exited_worker(command: str) -> None:
    cluster = Cluster(toys="d")
    noes = iter(range(5))

    def gone(asked: str, group: int) -> None:
        if (asked, group) == (command, 0) and next(noes, None) is not None:
            raise ClusterError(f"group 0 has no primary worker on n1 now: {TRY_AGAIN}")

    cluster._die = gone  # type: ignore[method-assign]
    assert do(cluster, DETACH).groups == [0, 1]
    assert next(noes, None) is None


def test_a_change_is_not_repeated_if_its_worker_crashed_after_it() -> None:
    cluster = Cluster(toys="d")

    def made(command: str, group: int) -> None:
        if command == "worker.plugin.set" and cluster.revision == 4:
            cluster.revision, cluster.rows = 5, []
            raise ClusterError(f"the worker died before it answered; {OUTCOME_UNKNOWN_CHECK_FIRST}")

    cluster._die = made  # type: ignore[method-assign]
    assert do(cluster, DETACH, [0]).now == "2.0"
    assert [one for one, _, _ in cluster.asked].count("worker.plugin.set") == 1


def test_a_rollback_is_not_repeated_if_its_reply_is_lost(tmp_path: Path) -> None:
    """A second rollback would switch forward again."""
    cluster = Cluster(toys="new")

    def silent(command: str, group: int) -> None:
        if command == "worker.plugin.set" and cluster.revision == 4:
            cluster.revision = 5
            cluster.rows[group]["digest"] = ""
            raise ClusterError(
                f"the worker of group {group} did not answer within 30 s; {OUTCOME_UNKNOWN}. Look at its log"
            )

    cluster._die = silent  # type: ignore[method-assign]
    assert do(cluster, Change(action="rollback", name="toys"), [0]).groups == [0]
    assert [one for one, _, _ in cluster.asked].count("worker.plugin.set") == 1


def test_dev_detaches_nothing_while_a_plugin_cannot_be_read(tmp_path: Path) -> None:
    cluster = Cluster(gone="x")
    with pytest.raises(ClusterError):
        follow_files(cast("Admin", cluster), {tmp_path / "nowhere": 250})
    assert cluster.asked == []


def test_groups_that_have_the_change_already_are_skipped(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    package = package_of(folder)
    cluster = Cluster(toys="d")
    cluster.rows[0]["digest"] = package.digest
    done = do(cluster, Change(action="reload", name="toys", package=package, folder=str(folder)))
    assert (done.groups, done.same) == ([1], [0])
    del cluster.rows[1]
    done = do(cluster, DETACH)
    assert (done.groups, done.same) == ([0], [1])


def test_dev_attaches_reloads_and_detaches_plugins_as_on_disk(tmp_path: Path) -> None:
    toys = plugin_folder(tmp_path / "toys", "toys", "")
    pets = plugin_folder(tmp_path / "pets", "pets", "")
    same = plugin_folder(tmp_path / "same", "same", "")
    cluster = Cluster(toys="old", same=package_of(same).digest, gone="x")
    for row in cluster.rows:
        row["folder"] = str(tmp_path / str(row["name"]))
    follow_files(cast("Admin", cluster), {toys: 250, pets: 250, same: 250})
    changes = [group for command, group, _ in cluster.asked if command == "worker.plugin.set"]
    assert changes == [0, 1] * 3  # gone is detached, toys reloaded, pets attached; same stays


def test_dev_reloads_a_plugin_that_was_loaded_from_another_folder(tmp_path: Path) -> None:
    """Detaching it first would leave the game without rules if the new files are refused."""
    here = plugin_folder(tmp_path / "here", "toys", "")
    for digest, changed in (("old", ["toys"]), (package_of(here).digest, [])):
        cluster = Cluster(toys=digest)
        sent: list[dict[str, Any]] = []
        ask = cluster.ask_within

        def keep(*timeout_and_command: Any, ask: Any = ask, sent: Any = sent, **arguments: Any) -> Any:
            sent.append(arguments)
            return ask(*timeout_and_command, **arguments)

        cluster.ask_within = keep  # type: ignore[method-assign]
        assert follow_files(cast("Admin", cluster), {here: 250}).changed == changed
        assert {(one["action"], one["folder"]) for one in sent} == {("reload", str(here))}
        assert [group for command, group, _ in cluster.asked if command == "worker.plugin.set"] == [0, 1]


def test_a_start_names_plugins_whose_files_do_not_run(tmp_path: Path) -> None:
    names = ("toys", "same", "moved")
    folders = [plugin_folder(tmp_path / name, name, "") for name in names]
    cluster = Cluster(toys="old", same=package_of(folders[1]).digest, moved="old")
    for row in cluster.rows:
        if row["name"] != "moved":
            row["folder"] = str(tmp_path / str(row["name"]))
    lines = differing(cast("Admin", cluster), [*folders, tmp_path / "nowhere"], "cs plugin reload")
    assert len(lines) == 2
    assert lines[0].startswith("plugin toys: its files differ") and "`cs plugin reload toys`" in lines[0]
    assert f"`cs plugin reload moved {folders[2]}`" in lines[1]


def test_what_becomes_invisible_is_told_before_and_after_a_change(tmp_path: Path) -> None:
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    cluster = Cluster(toys="old")
    cluster.invisible = [InvisibleField("toy", "colour", 2, 1)]
    admin, both = cast("Admin", cluster), [InvisibleField("toy", "colour", 4, 1)]
    change = Change(action="reload", name="toys", package=package_of(folder), folder=str(folder))
    assert apply(admin, change, [0, 1], only_check=True).invisible == both
    _, what = differing(admin, [folder], "cs plugin reload")
    assert "toy: colour" in what and "stays stored, and" in what  # one group does not know the number of all
    assert not any(command == "worker.plugin.set" for command, _, _ in cluster.asked)
    assert follow_files(admin, {folder: 250}).invisible == {"toys": both}


def test_a_start_tells_that_the_group_with_the_objects_would_refuse_a_changed_option(tmp_path: Path) -> None:
    cluster = Cluster(toys="old")
    cluster.fixed_kinds = ["laps-ranking"]
    cluster.refuses = {("replica.plugin.check", 1, "n2")}
    folder = plugin_folder(tmp_path / "toys", "toys", "")
    _, why = differing(cast("Admin", cluster), [folder], "cs plugin reload")
    assert why == "  but that would fail: it says no (group 1 on n2)"


def test_backups_check_a_change_with_the_revision_of_the_primary() -> None:
    """A backup that has not applied the change before this one would judge by the old plugins."""
    cluster = Cluster(toys="d")
    ask, behind = cluster.ask_within, iter(range(3))

    def late(timeout_s: float, command: str, /, **arguments: Any) -> Any:
        assert arguments["revision"] == cluster.revision
        if arguments.get("node") == "n3" and next(behind, None) is not None:
            raise ClusterError(f"this replica has not applied the last change yet: {TRY_AGAIN}")
        return ask(timeout_s, command, **arguments)

    cluster.ask_within = late  # type: ignore[method-assign]
    assert do(cluster, DETACH).groups == [0, 1]
    assert next(behind, None) is None


@pytest.mark.parametrize(("text", "groups"), [("all", [0, 1]), ("1", [1]), ("1,0,1", [0, 1])])
def test_groups_as_they_are_typed(text: str, groups: list[int]) -> None:
    assert groups_of(cast("Admin", Cluster()), text) == groups


@pytest.mark.parametrize("text", ["", "x", "2", "-1", "0,"])
def test_invalid_groups_are_refused(text: str) -> None:
    with pytest.raises(ClusterError, match="--groups"):
        groups_of(cast("Admin", Cluster()), text)


def test_reloading_a_directory_suggests_the_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "plugin").mkdir()
    (tmp_path / "plugin" / "plugin.toml").touch()
    monkeypatch.chdir(tmp_path)
    cluster = Cluster(toys="a")
    with pytest.raises(ClusterError, match=r"is a directory.*\(toys\).*reload NAME plugin`"):
        reload_of(cast("Admin", cluster), ClusterConfig(), "plugin", None, "all")
    cluster.rows[0]["folder"] = str((tmp_path / "plugin").resolve())
    with pytest.raises(ClusterError, match="`cs-cluster plugin reload toys`"):
        reload_of(cast("Admin", cluster), ClusterConfig(), "plugin", None, "all")


RESET = {"kind": "toy", "field": "parts", "text": "kind toy: the current values of parts do not fit"}


def has_switched(cluster: Cluster) -> bool:
    return any(command == "worker.plugin.set" for command, _, _ in cluster.asked)


def run_resetting_command(
    monkeypatch: pytest.MonkeyPatch, folder: Path, line: str, answer: str | None
) -> tuple[Result, bool]:
    """Run a command that would reset a field, at a terminal unless `answer` is None.

    Returns its result and whether it changed the plugins.
    """
    cluster = Cluster(toys="old")
    cluster.resets = [RESET]
    plugin_folder(folder, "toys", "")
    monkeypatch.setattr(commands, "admin", lambda context: nullcontext(cluster))
    monkeypatch.setattr(commands, "load", lambda context: None)
    if answer is not None:
        monkeypatch.setattr(deletions, "is_attended", lambda: True)
    arguments = [str(folder) if word == "PATH" else word for word in line.split()]
    result = CliRunner().invoke(commands.plugin_command, arguments, input=answer, catch_exceptions=False)
    return result, has_switched(cluster)


@pytest.mark.parametrize(
    ("line", "answer", "asks", "exit_code"),
    [
        ("reload toys PATH", None, False, 0),
        ("rollback toys", None, False, 0),
        ("reload toys PATH --yes", "n", False, 0),
        ("attach PATH", "n", False, 0),
        ("reload toys PATH", "y", True, 0),
        ("reload toys PATH", "n", True, 1),
        ("rollback toys", "n", True, 1),
    ],
)
def test_a_reset_is_printed_and_needs_confirmation_only_at_a_terminal(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, line: str, answer: str | None, asks: bool, exit_code: int
) -> None:
    result, switched = run_resetting_command(monkeypatch, tmp_path, line, answer)
    assert result.stderr.count(RESET["text"]) == 1
    assert ("lose these values?" in result.stderr) == asks
    assert (result.exit_code, switched) == (exit_code, exit_code == 0)


def test_check_reports_a_reset_without_failing(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    result, switched = run_resetting_command(monkeypatch, tmp_path, "check toys PATH", "n")
    assert RESET["text"] in result.stdout and result.exit_code == 0 and not switched
    result, _ = run_resetting_command(monkeypatch, tmp_path, "check toys PATH --json", None)
    assert json.loads(result.stdout)["resets"] == [RESET]


def test_dev_keeps_the_previous_version_instead_of_resetting_a_field(tmp_path: Path) -> None:
    cluster = Cluster(toys="old")
    cluster.resets = [RESET]
    with pytest.raises(ClusterError, match=r"parts do not fit.*`cs-cluster plugin reload toys --yes`"):
        follow_files(cast("Admin", cluster), {plugin_folder(tmp_path, "toys", ""): 250})
    assert not has_switched(cluster)
