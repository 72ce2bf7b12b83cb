"""A game whose stored plugin needs edits is never run by other rules, and loses nothing on any way here."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest

from connserver.client import SyncClient
from tests.compatibility.releases import Release, run_python
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

CHESTS = """
@plugin.kind("player")
class Player(Object):
    chests: dict[str, int] = {}

@plugin.method("game.dig")  # here
def dig(ctx, me: Player, at: tuple[int, int]):
    me.chests[str(at)] = me.chests.get(str(at), 0) + 1
    return {"result": list(me.chests.items())}
"""
FIRST_TITLES = """
@plugin.kind("player")
class Player(Object):
    title: int | None = 1
    payments: int = 0

@plugin.method("game.resign")
def resign(ctx, me: Player):
    me.title = None
"""
TITLES = """
@plugin.kind("player", schema=2)
class Player(Object):
    title: str = "1"
    payments: int = 0

plugin.migrate(Player, to=2, converted={"title": str})  # here

@plugin.method("game.greet")  # here
def greet(ctx, me: Player, caller: str = ""):
    return [me.title, me.payments]

@plugin.http("POST", "/pay", verify=lambda request: True, on="bob", key=lambda request: "k")  # here
def pay(ctx, me: Player, request):
    me.payments += 1
"""
ACCEPTED = ('version="1.0")', 'version="1.0", edition=2027)')


def call(cluster: Cluster, user: str, method: str, **arguments: Any) -> Any:
    with closing(SyncClient("{}:{}".format(*cluster.gateways[0]), user=user, timeout_s=60)) as client:
        return client.call(method, **arguments).get("result")


def pay(cluster: Cluster) -> None:
    request = Request("http://{}:{}/pay".format(*cluster.gateways[0]), b"{}", method="POST")
    urlopen(request, timeout=60).close()


def succeed(cluster: Cluster, *words: str) -> str:
    """Run a command with the code that `cluster.environment` selects, and return what it prints."""
    status, output = attempt(cluster, *words)
    assert status == 0, output
    return output


def attempt(cluster: Cluster, *words: str) -> tuple[int, str]:
    done = run_python(*cluster.command[1:], *words, environment=cluster.environment)
    return done.returncode, done.stdout + done.stderr


def store_chests(cluster: Cluster, folder: Path) -> None:
    """Release 0.5.0 passes a list for a tuple, and the last release still does so for its version."""
    plugin_folder(folder, "game", CHESTS)
    cluster.environment = Release.shared("0.5.0").environment
    cluster.up()
    call(cluster, "ann", "game.dig", at=[2, 1])
    cluster.down()
    cluster.environment = Release.last().environment
    succeed(cluster, "up", "--detach", "--yes")
    succeed(cluster, "upgrade", "--finish")


def check_chests(cluster: Cluster) -> None:
    assert call(cluster, "ann", "game.dig", at=[2, 1]) == [["[2, 1]", 2]]


def store_titles(cluster: Cluster, folder: Path) -> None:
    """Ann is dormant with None, which reads as "None". Bob has paid."""
    plugin_folder(folder, "game", FIRST_TITLES)
    cluster.environment = Release.last().environment
    succeed(cluster, "up", "--detach")
    call(cluster, "ann", "game.resign")
    plugin_folder(folder, "game", TITLES)
    succeed(cluster, "plugin", "reload", "game")
    call(cluster, "bob", "game.greet")
    pay(cluster)


def check_titles(cluster: Cluster) -> None:
    assert call(cluster, "ann", "game.greet") == ["None", 0]
    pay(cluster)
    assert call(cluster, "bob", "game.greet") == ["1", 1]


@dataclass(frozen=True)
class Case:
    """`store` leaves the last release running. The game needs all `edits`; the last keeps a value."""

    store: Callable[[Cluster, Path], None]
    edits: tuple[tuple[str, str], ...]
    check: Callable[[Cluster], None]


CASES = {
    "tuples": Case(store_chests, (("tuple[int, int]", "list[int]"),), check_chests),
    "editions": Case(
        store_titles,
        (("caller:", "name:"), ACCEPTED, ('"title": str}', '"title": lambda value: str(value)}')),
        check_titles,
    ),
}


@dataclass(frozen=True)
class Game:
    case: Case
    cluster: Cluster
    folder: Path

    def edit(self, edits: tuple[tuple[str, str], ...]) -> None:
        file = self.folder / "main.py"
        for old, new in edits:
            file.write_text(file.read_text().replace(old, new))

    def assert_refused(self, *words: str) -> None:
        """The command must fail, and name every marked line."""
        status, output = attempt(self.cluster, *words)
        file = self.folder / "main.py"
        lines = enumerate(file.read_text().splitlines(), 1)
        places = [f"{file}:{number}: " for number, line in lines if line.endswith("# here")]
        assert status == 1 and places and all(place in output for place in places), output


@contextmanager
def game_of(case: Case, folder: Path) -> Iterator[Game]:
    with new_cluster(nodes=1, groups=2, plugins=[folder], database=False) as cluster:
        cluster.use_default_backups()
        yield Game(case, cluster, folder)


@pytest.fixture(params=CASES)
def game(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Game]:
    with game_of(CASES[request.param], tmp_path / "game") as game:
        game.case.store(game.cluster, game.folder)
        yield game


def pids(cluster: Cluster) -> set[int]:
    return {row["pid"] for row in json.loads(succeed(cluster, "status", "--json"))["processes"]}


def test_an_upgrade_lists_the_edits_before_it_stops_anything(game: Game, tmp_path: Path) -> None:
    cluster = game.cluster
    backup = str(tmp_path / "backup")
    succeed(cluster, "backup", backup)
    cluster.environment = {}
    before = pids(cluster)
    # The directory no longer says what runs.
    original = (game.folder / "main.py").read_text()
    game.edit(game.case.edits)
    edited = (game.folder / "main.py").read_text()
    game.assert_refused("upgrade", "--yes")
    (game.folder / "main.py").write_text(original)
    game.assert_refused("upgrade", "--yes", "--allow-harm")
    assert pids(cluster) == before

    (game.folder / "main.py").write_text(edited)
    # The last release's workers do not say whether an edited migration is a harm, so it counts as one.
    succeed(cluster, "plugin", "reload", "game", *["--allow-harm"] * (game.case is CASES["editions"]))
    succeed(cluster, "upgrade", "--yes")
    game.case.check(cluster)
    status, output = attempt(cluster, "plugin", "rollback", "game")
    assert status == 1 and "needs these edits" in output, output

    (game.folder / "main.py").write_text(original)
    before = pids(cluster)
    game.assert_refused("restore", "--from", backup, "--yes")
    assert pids(cluster) == before
    (game.folder / "main.py").write_text(edited)
    assert f"starts with {game.folder}" in succeed(cluster, "restore", "--from", backup, "--yes")
    game.case.check(cluster)


def test_after_a_full_stop_the_corrected_directory_starts_the_game(game: Game) -> None:
    cluster = game.cluster
    succeed(cluster, "down")
    cluster.environment = {}
    game.assert_refused("up", "--detach")
    succeed(cluster, "down")
    *others, keeps_value = game.case.edits
    if others:
        game.edit(tuple(others))
        status, output = attempt(cluster, "up", "--detach")
        assert status == 1 and "lambda value: str(value)" in output, output
        game.edit((keeps_value,))  # while the processes run
        wait_for("the start", cluster.in_full, 30)
    else:
        game.edit((keeps_value,))
        succeed(cluster, "up", "--detach")
    game.case.check(cluster)


def test_a_backup_is_restored_elsewhere_with_the_corrected_directory(game: Game, tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    succeed(game.cluster, "backup", backup)
    succeed(game.cluster, "down")
    with game_of(game.case, Path(shutil.move(game.folder, tmp_path / "moved"))) as restored:
        restored.cluster.environment["CS_RUNS_AS"] = "production"
        restored.assert_refused("up", "--detach", "--from", backup)
        succeed(restored.cluster, "down")
        restored.edit(game.case.edits)
        succeed(restored.cluster, "up", "--detach")
        restored.case.check(restored.cluster)
