"""The prizes of a season wait for its scores that have failed."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from click.testing import CliRunner

from connserver.admin.calls import abandon_job, list_parked_calls
from connserver.admin.players.boards import remove_from_board
from connserver.cli.game_data import boards
from connserver.cluster.admin_api.players import EraseUser
from tests.support.idle import skip_time
from tests.support.late_handlers import catch_up, failing, release_parked
from tests.support.operator import operator
from tests.unit.connserver.parts.board_game import Game
from tests.unit.connserver.parts.every_part import DAY_S, rows

UNPAID, ANN_WINS, BOB_WINS = [[], []], [[1], [2]], [[2], [1]]
both_steps = pytest.mark.parametrize("step", ["reach", "move"])


def bob_leads(keep: str = "sum") -> Game:
    game = Game(keep, has_seasons=True)
    game.do("submit", "ann", 1)
    game.do("submit", "bob", 5)
    return game


def waiting(step: str, keep: str = "sum") -> Game:
    """Ann's winning score is parked, and the prizes are overdue."""
    game = bob_leads(keep)
    game.park(step, "submit", "ann", 10)
    game.world.advance(700)
    assert game.prizes() == UNPAID
    return game


def final_prizes(game: Game) -> list[list[int]]:
    catch_up(game.world)
    game.world.advance(10)
    return game.prizes()


@both_steps
@pytest.mark.parametrize(("keep", "total"), [("sum", 11), ("best", 10), ("latest", 10)])
@pytest.mark.parametrize("plays_on", [False, True])
def test_a_parked_score_counts_for_its_season(step: str, keep: str, total: int, plays_on: bool) -> None:
    game = waiting(step, keep)
    if plays_on:
        game.do("submit", "ann", 3)
    assert final_prizes(game) == ANN_WINS
    assert [row["score"] for row in game.ann.call("b.top", previous=True)["rows"]] == [total, 5]
    assert rows(game.ann, "b") == [("ann", 3)] * plays_on
    remove_from_board(operator(game.world), "b", "ann", previous=True)
    assert game.previous_names() == ["bob"]


@pytest.mark.slow
def test_a_first_score_is_found_in_every_group() -> None:
    groups = set()
    for name in "cdefghijklm":
        game = bob_leads()
        game.park("reach", "submit", name, 10)
        groups |= {group.group for group in game.world._cluster.groups if group.retries.parked}
        game.world.advance(700)
        assert final_prizes(game) == [[], [2]]
    assert len(groups) == len(game.world._cluster.groups) > 1


def test_prizes_wait_for_retried_and_queued_scores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.parts.ranking.boards.CHECK_INTERVAL_S", 0.5)
    game = bob_leads()
    with failing(game.world, "b.reach"):
        game.do("submit", "ann", 2)
        game.do("submit", "ann", 3)
    game.world.advance(650)
    with failing(game.world, "b.move", times_out=True):
        release_parked(game.world)
        game.world.advance(3)
        assert not game.world.parked and game.ann.call("b.top", previous=True)["prizes_wait"]
    assert final_prizes(game) == ANN_WINS


@both_steps
def test_an_operator_sees_why_and_abandons_the_score(step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    game = waiting(step)
    monkeypatch.setattr(boards, "admin", lambda context: nullcontext(operator(game.world)))
    shown = CliRunner().invoke(boards.board_command, ["show", "b", "--previous"]).output
    assert "prizes wait for scores that have failed; see `cs-cluster parked list`" in shown
    [call] = list_parked_calls(operator(game.world)).calls
    abandon_job(operator(game.world), call.call)
    assert final_prizes(game) == BOB_WINS


@both_steps
def test_a_score_of_the_next_season_delays_nothing(step: str) -> None:
    game = bob_leads()
    game.world.advance(600)
    game.park(step, "submit", "ann", 10)
    game.world.advance(55)
    assert game.prizes() == BOB_WINS


@both_steps
def test_a_cheater_who_is_removed_meanwhile_stays_removed(step: str) -> None:
    game = waiting(step)
    remove_from_board(operator(game.world), "b", "ann", previous=True)
    assert final_prizes(game) == [[], [1]]


def test_an_erasure_reaches_a_board_that_waits_beyond_the_next_season() -> None:
    game = waiting("move")
    skip_time(game.world, DAY_S)
    game.do("submit", "bob", 1)  # his standing forgets the old row
    operator(game.world).call(EraseUser(group=operator(game.world).group_of("user", "bob"), user="bob"))
    game.world.advance(30)
    assert [page["players"] for page in game.world.all("b-page").values()] == [["ann"]]


@both_steps
def test_prizes_wait_beyond_the_next_season(step: str) -> None:
    game = waiting(step)
    skip_time(game.world, DAY_S)
    game.world.advance(30)
    assert final_prizes(game) == ANN_WINS and not game.world.all("b-ranking")


@pytest.mark.parametrize("step", ["reach", "move", "start-over"])
def test_a_parked_score_counts_in_a_season_that_was_cleared(step: str) -> None:
    game = bob_leads()
    game.do("clear")
    game.do("submit", "bob", 5)
    game.park(step, "submit", "ann", 10)
    game.world.advance(700)
    game.do("submit", "ann", 3)
    assert final_prizes(game) == ANN_WINS and rows(game.ann, "b") == [("ann", 3)]


def test_a_parked_score_does_not_replace_the_latest_of_its_season() -> None:
    game = bob_leads("latest")
    game.park("reach", "submit", "ann", 10)
    game.do("submit", "ann", 2)
    game.world.advance(700)
    game.do("submit", "ann", 3)
    assert final_prizes(game) == BOB_WINS


def test_prizes_wait_for_a_score_behind_another_retried_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.parts.ranking.boards.GRACE_S", 0.5)
    monkeypatch.setattr("connserver.parts.ranking.boards.CHECK_INTERVAL_S", 0.1)
    game = bob_leads()
    game.world.advance(595.5)
    with failing(game.world, "b.drop", times_out=True):
        game.do("remove", "ann", pause_s=0)
        game.do("submit", "ann", 10, pause_s=3)
    assert game.prizes() == UNPAID and final_prizes(game) == ANN_WINS


@both_steps
def test_waiting_prizes_are_paid_after_a_restart(step: str) -> None:
    game = waiting(step)
    game.world.restart(1)
    assert final_prizes(game) == ANN_WINS
