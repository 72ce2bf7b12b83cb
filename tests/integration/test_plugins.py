"""Plugins are attached, detached, reloaded and rolled back, while clients are served without errors."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.plugins.change import GroupPlugin, running_plugins
from connserver.protocol.ids import even_groups, named_id
from tests.integration.crowd import Crowd
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import login, names_in_groups

pytestmark = pytest.mark.integration

GROUPS = 2
CLIENTS = 20

SPEECH = """
import logging

print("loaded")

@plugin.background
def aside() -> None:
    print("aside")

@plugin.method("tally.say")
def say(ctx: Context, me: Object) -> None:
    ctx.log.warning("told")
    print("printed")
    logging.getLogger("dice").warning("rolled")
    ctx.background(aside)

@plugin.method("tally.fail")
def fail(ctx: Context, me: Object) -> None:
    raise KeyError("lost")
"""
TALLY = (
    SPEECH
    + """
@plugin.kind("tally")
class Tally(Object):
    value: int = 0

@plugin.method("tally.add")
def add(ctx: Context, me: Tally) -> dict:
    me.value += 1
    return {"value": me.value, "by": plugin.version}
"""
)
TALLY_2 = (
    SPEECH
    + """
@plugin.kind("tally", schema=2)
class Tally(Object):
    count: int = 0

@plugin.migrate("tally", to=2)
def up(fields):
    return {"count": fields["value"]}

@plugin.migrate("tally", to=1, down=True)
def down(fields):
    return {"value": fields["count"]}

@plugin.method("tally.add")
def add(ctx: Context, me: Tally) -> dict:
    me.count += 1
    return {"value": me.count, "by": plugin.version}
"""
)
TOYS = """
@plugin.method("toys.play")
def play(ctx: Context, me: Object) -> dict:
    return {"sound": "squeak"}
"""


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    place = tmp_path_factory.mktemp("plugins")
    return {
        "tally": plugin_folder(place / "tally", "tally", TALLY),
        "tally-2": plugin_folder(place / "tally-2", "tally", TALLY_2, version="2.0"),
        "broken": plugin_folder(place / "broken", "tally", "def broken(:", version="3.0"),
        "toys": plugin_folder(place / "toys", "toys", TOYS),
    }


@pytest.fixture(scope="module")
def cluster(folders: dict[str, Path]) -> Iterator[Cluster]:
    with new_cluster(groups=GROUPS, plugins=[folders["tally"]]) as started:
        started.up()
        yield started
        assert started.down() == 0


def change(cluster: Cluster, *arguments: str) -> dict[str, Any]:
    """Run a `cs-cluster plugin …` command that must succeed."""
    answer: dict[str, Any] = cluster.ask("plugin", *arguments)
    return answer


def rows(cluster: Cluster, name: str) -> list[dict[str, Any]]:
    """The output of `plugin list`, which can be a second old."""
    with cluster.admin() as admin:
        return [row for row in admin.ask("plugin.list")["plugins"] if row["name"] == name]


def now(cluster: Cluster, groups: int = GROUPS) -> list[GroupPlugin]:
    """The versions that the primaries run."""
    with cluster.admin() as admin:
        return running_plugins(admin, range(groups))


@pytest.mark.timeout(700)
def test_clients_are_served_during_a_change_of_plugins(cluster: Cluster, folders: dict[str, Path]) -> None:
    with login(cluster.gateways[0], "watcher") as voice, Crowd(cluster.gateways, CLIENTS) as crowd:
        assert voice.call("toys.play")["error"] == "unknown_method"
        assert change(cluster, "attach", str(folders["toys"]))["groups"] == [0, 1]
        assert voice.good("toys.play")["sound"] == "squeak"

        output = change(cluster, "reload", "tally", str(folders["tally-2"]))
        assert (output["was"], output["now"], output["way_back"]) == (["1.0"], "2.0", "")
        wait_for("the new version", lambda: crowd.served_by("2.0"))

        refused = cluster.cli("plugin", "reload", "tally", str(folders["broken"]))
        assert refused.returncode == 1
        assert "main.py:3: SyntaxError" in refused.stderr and "nothing was changed" in refused.stderr
        change(cluster, "detach", "toys")
        assert voice.call("toys.play")["error"] == "unknown_method"

        assert change(cluster, "rollback", "tally")["now"] == "1.0"
        wait_for("the version before", lambda: crowd.served_by("1.0"))
    assert {tuple(client.versions) for client in crowd.clients} == {("1.0", "2.0", "1.0")}

    plugin_folder(folders["tally"], "tally", TALLY.replace("+= 1", "+= 100"), version="1.1")
    cluster.down()
    cluster.up()

    def is_as_before() -> bool:
        versions = [(row["version"], row["previous"], row["state"]) for row in rows(cluster, "tally")]
        return versions == 3 * GROUPS * [("1.0", "2.0", "attached")]

    wait_for("all workers with the chosen version", is_as_before)
    for client in crowd.clients[:5]:
        with login(cluster.gateways[0], client.name) as voice:
            answer = voice.good("tally.add")
            assert (answer["value"], answer["by"]) == (client.value + 1, "1.0")
    output = cluster.cli("plugin", "list").stdout
    assert re.search("has changed since it was loaded; `cs-cluster .*plugin reload tally`", output)


def test_two_versions_run_side_by_side(cluster: Cluster, folders: dict[str, Path]) -> None:
    """Each client is served by the version of its user's group."""
    side_by_side = {(0, "1.0"), (1, "2.0")}
    with Crowd(cluster.gateways, CLIENTS, "side") as crowd:
        homes = [(even_groups(GROUPS).of(named_id("user", one.name)), one) for one in crowd.clients]
        output = change(cluster, "reload", "tally", str(folders["tally-2"]), "--groups", "1")
        assert output["groups"] == [1]
        wait_for("both versions", lambda: {(home, *one.versions[-1:]) for home, one in homes} == side_by_side)
        wait_for(
            "both in the list",
            lambda: {(row["group"], row["version"]) for row in rows(cluster, "tally")} == side_by_side,
        )
        assert {(home, *one.versions[-1:]) for home, one in homes} == side_by_side
        output = change(cluster, "reload", "tally", str(folders["tally-2"]))
        assert (output["groups"], output["same"]) == ([0], [1])
        wait_for("the new version", lambda: crowd.served_by("2.0"))
    assert {tuple(client.versions) for client in crowd.clients} == {("1.0", "2.0")}


def test_log_lines_of_a_plugin_have_its_version(cluster: Cluster, folders: dict[str, Path]) -> None:
    change(cluster, "rollback", "tally", "--groups", "0")
    for name in names_in_groups("user", "speaker", GROUPS):
        with login(cluster.gateways[0], name) as voice:
            voice.good("tally.say")
            assert voice.call("tally.fail")["error"] == "plugin_error"

    def said() -> set[tuple[str, ...]]:
        done = cluster.cli("logs", "--json", "-n", "100000")
        rows = [json.loads(line) for line in done.stdout.splitlines()]
        return {
            (
                row["event"],
                str(row["version"]),
                row.get("text") or row.get("message") or row.get("exception", ""),
            )
            for row in rows
            if row.get("plugin") == "tally" and "version" in row
        }

    expected = {
        (event, version, text)
        for version in ("1.0", "2.0")
        for event, text in (
            ("plugin.says", "told"),
            ("process.prints", "loaded"),
            ("process.prints", "printed"),
            ("process.prints", "aside"),
            ("library.dice", "rolled"),
            ("plugin.incident", ""),
        )
    }
    wait_for("all of it in the logs", lambda: expected <= said())


def test_an_incompatible_plugin_is_refused_and_nothing_changes(
    cluster: Cluster, folders: dict[str, Path]
) -> None:
    before = now(cluster)
    for arguments, words in (
        (("attach", "nowhere"), "there is no directory nowhere"),
        (("attach", str(folders["tally"])), "is already attached"),
        (("detach", "toys"), "plugin toys is not attached"),
        (("rollback", "toys"), "plugin toys is not attached"),
        (("reload", "tally", str(folders["toys"])), "contains plugin toys, not tally"),
        (("attach", str(folders["toys"]), "--groups", "7"), "the partition groups are 0 to 1"),
    ):
        done = cluster.cli("plugin", *arguments)
        assert done.returncode == 1 and words in done.stderr, done.stderr
    assert now(cluster) == before


def test_a_plugin_fixed_on_disk_is_used_even_if_no_primary_runs(tmp_path: Path) -> None:
    """The selected version needs a missing file, so no primary exists that could execute a `reload`."""
    tmp_path.chmod(0o755)
    needed = tmp_path / "needed"
    needed.touch()
    folder = plugin_folder(tmp_path / "toys", "toys", TOYS)
    with new_cluster(nodes=1, groups=1, plugins=[folder]) as created:
        created.up()
        plugin_folder(folder, "toys", f"open({str(needed)!r})\n{TOYS}", version="2.0")
        change(created, "reload", "toys", str(folder))
        created.down()
        needed.unlink()
        plugin_folder(folder, "toys", TOYS, version="3.0")
        created.up()
        assert {row.version for row in now(created, 1)} == {"3.0"}
        assert created.down() == 0
