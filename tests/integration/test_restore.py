"""`cs-cluster restore` on one machine, and `up --from` with scheduled backups."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from connserver.admin.host.tasks import HostTask
from connserver.cluster.messages import OperationRecord
from connserver.storage.ownership import drop_tables
from tests.support.cluster import PATIENT, new_cluster
from tests.support.restored_game import BACKUPS, PLAYERS, PLUGIN, Game

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

SLOW_TICKS = """
import time

@plugin.kind("counter")
class Counter(Object):
    ticks: int = 0

@plugin.internal(create=True)
def count(ctx, me: Counter):
    me.ticks += 1
    time.sleep(0.05)  # so that the gossip process learns of a stop before this worker does

@plugin.every(hz=20)
def tick(ctx):
    ctx.call(ctx.objects.named(Counter, "ticks"), count)
"""


@pytest.fixture
def game(request: pytest.FixtureRequest) -> Iterator[Game]:
    more = f"handler_timeout_ms = 5000\n{PATIENT}"
    nodes = getattr(request, "param", 1)
    with new_cluster(nodes=nodes, groups=1, plugins=[Path("plugin")], more=more) as cluster:
        yield Game(cluster)


@pytest.mark.ci
def test_a_bad_update_is_taken_back_and_that_is_undone(game: Game) -> None:
    game.configure(f"{BACKUPS}[storage]\nhistory_days = 1\n")
    supervisor = game.cluster.up().process
    game.ship_typo_at_500()
    plan = game.run("restore", "--before", "update", "--dry-run")
    assert "before `reload game`" in plan and "no change history" in plan
    assert "Confirm with --yes" in game.run("restore", "--before", "update", status=1)
    with HostTask(game.state, OperationRecord("restore", "test", 1, 1, "loading")):
        assert "another operation" in game.run("restore", "--before", "update", "--yes", status=1)
    assert "cs-cluster restore --from" in game.run("up", "--from", str(game.state / "backups.d"), status=1)
    assert game.earn() == 1
    assert not (game.state / "restore.d/staging").exists()

    result = game.cluster.ask("restore", "--before", "update", "--yes")
    assert game.earn(1) == 501
    assert supervisor.poll() is None
    assert result["set_aside"] == ""
    assert game.cluster.ask("backup", "check", result["saved"])["history_rows"] >= 2 * len(PLAYERS)
    audit = (game.state / "log/operators.log").read_text()
    assert "plugin.reload" in audit and '"restore"' in audit

    game.run("restore", "--before", "restore", "--yes")
    assert game.earn() == 1
    game.code.write_text(PLUGIN)
    game.run("plugin", "reload", "game")
    assert game.earn(2) == 3
    assert game.cluster.down() == 0


@pytest.mark.parametrize("game", [1, 3], indirect=True)
def test_a_game_keeps_the_groups_of_its_splits(game: Game) -> None:
    game.run("up", "--detach")
    game.back_up_at_5_and_reach_7()
    game.run("group", "split", "0", "--yes")
    game.run("restore", "--from", game.backup, "--yes")
    assert game.earn(1) == 6
    assert len(game.cluster.status()["groups"]) == 2
    assert not any("was replaced" in alert["text"] for alert in game.cluster.status()["alerts"])
    game.run("group", "split", "1", "--yes")
    game.run("down")
    game.run("up", "--detach")
    assert game.earn() == 6
    game.run("restore", "--before", "restore", "--yes")
    assert game.earn() == 7
    assert len(game.cluster.status()["groups"]) == 3


def test_a_killed_restore_leaves_either_the_present_or_the_restored_data(game: Game) -> None:
    game.cluster.up()
    game.back_up_at_5_and_reach_7()
    for target, gold in {
        "restore.steps._stop": 7,
        "restore.steps.save_present": 7,
        "backup.loading._become": 7,
        "backup.loading.load_as": 5,
        "restore.switch._switch_node": 5,
        "restore.switch.close_journal": 5,
    }.items():
        game.run("down")
        game.sabotage(target, "kill")
        if target.endswith("close_journal"):
            assert "has not started since" in game.run("restore", "--before", "restore", "--dry-run")
        game.run("up", "--detach")
        assert game.earn() == gold, target
        game.earn(7 - gold)
    game.sabotage("backup.loading.load_as", "kill")
    assert game.earn() == 5, "the waiting supervisor completes it"
    game.run("restore", "--before", "restore", "--yes")
    assert game.earn() == 7


def test_an_external_database_keeps_its_data_until_a_load_succeeds(game: Game, postgres: str) -> None:
    game.configure(f'[storage]\ndsn = "{postgres}"\n')
    game.run("up", "--detach")
    game.back_up_at_5_and_reach_7()
    assert "on fire. Nothing was restored" in game.sabotage("backup.loading._become", "fail")
    assert game.earn() == 7
    game.run("down")
    game.sabotage("backup.loading.load_as", "kill")
    assert "is now complete" in game.run("restore", "--from", game.backup, "--yes")
    assert game.earn() == 5
    game.run("restore", "--before", "restore", "--yes")
    assert game.earn() == 7


def test_a_game_whose_last_changes_are_only_in_its_logs_needs_consent(game: Game, postgres: str) -> None:
    game.configure(f'[storage]\ndsn = "{postgres}"\n')
    game.cluster.up()
    game.back_up_at_5_and_reach_7()
    game.cluster.down()
    with psycopg.connect(postgres) as database:
        database.execute("UPDATE partition_groups SET archived_op = archived_op - 1")
    words = ("restore", "--from", str(game.backup), "--yes")
    refused = game.cluster.cli(*words)
    assert refused.returncode == 1 and "--allow-harm" in refused.stderr
    assert "before-restore." in game.run(*words, "--allow-harm")
    assert game.earn() == 5


@pytest.mark.parametrize("game", [3], indirect=True)
def test_a_primary_that_is_slow_to_stop_still_commits_and_archives_everything(game: Game) -> None:
    game.code.write_text(PLUGIN + SLOW_TICKS)
    game.run("up", "--detach")
    game.back_up_at_5_and_reach_7()
    game.run("down")
    assert not any("Submit: its sender" in log.read_text() for log in game.state.glob("log/g-*.log"))
    assert "before its last changes" not in game.run("restore", "--from", game.backup, "--dry-run")


def test_a_restore_gives_up_if_the_database_lacks_a_ledger_entry(game: Game, postgres: str) -> None:
    game.configure(f'[storage]\ndsn = "{postgres}"\n')
    game.cluster.up()
    game.back_up_at_5_and_reach_7()
    with psycopg.connect(postgres, autocommit=True) as database:
        database.execute("ALTER TABLE partition_groups ADD CONSTRAINT is_stuck CHECK (false) NOT VALID")
        game.run("user", "role", "ann", "--add", "staff")
        assert "PostgreSQL was behind" in game.run("restore", "--from", game.backup, "--yes", status=1)
        database.execute("ALTER TABLE partition_groups DROP CONSTRAINT is_stuck")
    assert game.earn() == 7
    game.run("restore", "--from", game.backup, "--yes")
    assert game.earn() == 5 and "staff" in game.run("user", "role", "ann")


def test_a_broken_database_is_set_aside(game: Game) -> None:
    game.cluster.up()
    game.back_up_at_5_and_reach_7()
    game.cluster.down()
    (control,) = game.state.glob("storage/pg*/global/pg_control")
    intact = control.read_bytes()
    control.write_bytes(b"broken")
    game.sabotage("backup.loading._become", "fail")
    assert control.read_bytes() == b"broken"

    aside = Path(game.cluster.ask("restore", "--from", game.backup, "--yes")["set_aside"])
    assert game.earn() == 5
    game.run("down")
    (aside / "test" / control.relative_to(game.state)).write_bytes(intact)
    game.cluster.up("--state-dir", str(aside))
    assert game.earn() == 7


def test_code_that_cannot_be_imported_is_refused_before_the_stop(game: Game) -> None:
    library = game.cluster.folder / "dropped_library.py"
    library.touch()
    game.code.write_text(
        f"import sys\nsys.path.append({str(library.parent)!r})\nimport dropped_library\n{PLUGIN}"
    )
    game.cluster.up()
    game.back_up_at_5_and_reach_7()
    library.unlink()
    output = game.run("restore", "--from", game.backup, "--yes", status=1)
    assert "dropped_library" in output and "Stopping" not in output
    assert game.earn() == 7


def test_a_new_game_starts_from_a_moment_of_a_directory(game: Game) -> None:
    game.configure(BACKUPS)
    game.cluster.up()
    game.ship_typo_at_500()
    game.cluster.down()
    backups = game.state / "backups.d"
    files = {*backups.rglob("*")}
    assert game.cluster.ask("reset", "--yes")["kept"].count(str(backups)) == 1
    assert {*backups.rglob("*")} == files

    game.cluster.file.unlink()
    shutil.rmtree(game.code.parent)
    words = ("up", "--detach", "--from", str(backups))
    assert "The game data is that of" in game.run(*words, "--dry-run")
    assert not game.cluster.file.exists()
    assert "CS_RUNS_AS=production" in game.run(*words, status=1)
    assert not game.cluster.file.exists()
    game.cluster.environment["CS_RUNS_AS"] = "production"
    game.sabotage("backup.loading._become", "kill", *words)
    assert "repeat `cs-cluster" in game.run("up", "--detach", status=1)
    game.run(*words, "--before", "update")
    assert game.earn(1) == 501
    assert not [*game.cluster.folder.rglob("assembled.backup")]


def test_every_spelling_shows_the_plan_and_keeps_the_splits(game: Game) -> None:
    game.run("up", "--detach")
    game.run("group", "split", "0", "--yes")
    game.back_up_at_5_and_reach_7()
    game.cluster.environment["CS_RUNS_AS"] = "production"
    for first, *further in (
        [("restore", game.backup, "--yes")],
        [("restore", game.backup), ("up", "--detach"), ("recover", "--all", "--yes")],
        [("up", "--from", game.backup, "--dry-run"), ("up", "--from", game.backup, "--detach")],
    ):
        game.run("down")
        game.run("reset", "--yes")
        plan = game.run(*first)
        assert "To restore test:" in plan and "runs with 2 partition groups" in plan
        for words in further:
            assert "earlier attempt" not in game.run(*words)
        assert game.earn(1) == 6
        assert len(game.cluster.status()["groups"]) == 2


def test_a_game_that_has_its_logs_continues_a_file_in_an_empty_database(game: Game, postgres: str) -> None:
    game.configure(f'[storage]\ndsn = "{postgres}"\n')
    game.run("up", "--detach")
    game.earn(5)
    game.run("down")
    game.run("backup", game.backup)
    with psycopg.connect(postgres) as database:
        drop_tables(database)
    assert "keep their logs" in game.run("restore", game.backup)
    game.run("up", "--detach")
    game.run("recover", "--all", "--yes")
    assert game.earn(1) == 6
