"""A command waits at its question, while another one changes the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from connserver.admin.undo.operations import prepare_undo, run_undo
from connserver.cli import group
from connserver.errors import StalePlan
from tests.support.cluster import PATIENT, new_cluster
from tests.support.restored_game import PLAYERS, Game

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

SPLIT = ("group", "split", "0")


@pytest.fixture
def game(request: pytest.FixtureRequest) -> Iterator[Game]:
    more = f"handler_timeout_ms = 5000\n{PATIENT}[storage]\nhistory_days = 1\n"
    nodes = getattr(request, "param", 1)
    with new_cluster(nodes=nodes, groups=1, plugins=[Path("plugin")], more=more) as cluster:
        game = Game(cluster)
        game.run("up", "--detach")
        yield game


def count_questions(game: Game, *words: str, meanwhile: tuple[str, ...]) -> int:
    """Run a command and agree to everything. Another command runs before the first answer."""

    def answer(question: str) -> None:
        if ask.call_count == 1:
            other = game.cluster.cli(*meanwhile, "--yes", timeout_s=300)
            assert other.returncode == 0, other.stderr

    with (
        patch("connserver.cli.confirmation.at_terminal", return_value=True),
        patch("connserver.cli.confirmation.ask_or_abort", side_effect=answer) as ask,
    ):
        result = CliRunner().invoke(group, [*game.cluster.words, *words], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return ask.call_count


def test_an_undo_takes_the_gold_once(game: Game) -> None:
    game.earn(500)
    game.run("backup", game.backup)
    user = PLAYERS[0]
    since = datetime.now(UTC).isoformat()
    undo = ("undo", "--user", user, "--since", since)
    game.earn(300)
    with game.cluster.admin() as admin:
        kept_by_console = prepare_undo(admin, user, since)
        assert count_questions(game, *undo, meanwhile=("restore", "--from", game.backup)) == 1
        with pytest.raises(StalePlan, match="was restored"):
            run_undo(admin, plan=kept_by_console)
    assert game.earn() == 500

    game.earn(300)
    assert count_questions(game, *undo, meanwhile=SPLIT) == 1
    assert game.cluster.ask("object", "show", f"user:{user}")["fields"]["gold"] == 500
    assert count_questions(game, "user", "delete", user, meanwhile=SPLIT) == 1


@pytest.mark.parametrize("game", [3], indirect=True)
def test_a_restore_is_planned_again_for_the_present_groups_and_nodes(game: Game) -> None:
    game.back_up_at_5_and_reach_7()
    restore = ("restore", "--from", game.backup)
    count_questions(game, *restore, meanwhile=SPLIT)
    assert len(game.cluster.status()["groups"]) == 2
    game.earn(2)
    assert count_questions(game, *restore, meanwhile=("node", "remove", "n3")) == 1
    assert game.earn() == 5


@pytest.mark.parametrize("game", [3], indirect=True)
def test_settings_that_are_confirmed_late_do_not_bring_a_removed_node_back(game: Game) -> None:
    game.configure("[limits]\nburst = 77\n")
    assert count_questions(game, "apply", meanwhile=("node", "remove", "n3")) == 2
    assert [node["name"] for node in game.cluster.status()["nodes"]] == ["n1", "n2"]
    assert "burst = 77" in game.run("config", "show")
