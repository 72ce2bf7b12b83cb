"""Scores, removals and the end of a season overtake each other on both kinds of board."""

from random import Random
from typing import Any

import pytest

from connserver.admin.players.boards import remove_from_board
from connserver.parts.ranking import boards, order
from tests.support.late_handlers import catch_up, failing, release_parked
from tests.support.operator import operator
from tests.unit.connserver.parts.board_game import Game
from tests.unit.connserver.parts.every_part import DAY_S, rows


@pytest.fixture
def game_that_pays_on_time(monkeypatch: pytest.MonkeyPatch) -> Game:
    """Before release 0.7.0, prizes did not wait, so a stored score can have missed its season."""
    monkeypatch.setattr(boards, "CLEAN_CHECKS", 0)
    return Game("sum", has_seasons=True)


@pytest.mark.parametrize(("keep", "step"), [(None, "enter"), ("best", "move")])
def test_removing_the_last_row_keeps_parked_scores(keep: Any, step: str) -> None:
    game = Game(keep)
    game.do("submit", "ann", 1)
    game.park(step, "submit", "bob", 2)
    game.do("remove", "ann")
    assert not rows(game.ann, "b")
    assert game.final_rows() == [("bob", 2)]
    game.do("remove", "bob")
    game.world.restart(8 * DAY_S)
    assert not rows(game.world.login("ann"), "b")
    assert not game.world.all("b-ranking" if keep else "b-board")


@pytest.mark.parametrize(
    ("keep", "removal", "step"),
    [
        (None, ("remove", "clear"), "enter"),
        (None, ("remove", "remove", "ann"), "enter"),
        (None, ("filter-removal", "remove", "ann"), "submit"),
        ("best", ("leave", "remove", "ann"), "reach"),
        ("latest", ("leave", "remove", "ann"), "move"),
        ("best", ("clear", "clear"), "reach"),
        ("latest", ("clear", "clear"), "move"),
    ],
    ids=str,
)
@pytest.mark.parametrize("is_parked", [False, True])
def test_a_late_removal_spares_a_newer_score(keep: Any, removal: Any, step: str, is_parked: bool) -> None:
    game = Game(keep)
    game.do("submit", "ann", 1)
    game.do("submit", "bob" if "clear" in removal else "ann", 2)
    game.park(*removal)
    if is_parked:
        game.park(step, "submit", "ann", 3)
    else:
        game.do("submit", "ann", 3)
    assert game.final_rows() == [("ann", 3)]


def test_a_late_clear_restores_rows_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boards, "BATCH_SIZE", 2)
    monkeypatch.setattr(order, "MAX_PAGE_ROWS", 5)
    game, newer = Game("best"), [(f"p{number}", number) for number in range(10)]
    game.do("submit", "ann", 5)
    game.park("clear", "clear")
    for row in newer:
        game.do("submit", *row)
    assert game.final_rows() == newer


@pytest.mark.parametrize("removal", [("leave", "remove", "ann"), ("clear", "clear")], ids=str)
def test_a_late_removal_takes_the_whole_sum(removal: Any) -> None:
    game = Game("sum")
    game.do("submit", "ann", 1000)
    game.park(*removal)
    game.do("submit", "ann", 1)
    assert not game.final_rows()


@pytest.mark.parametrize(("keep", "step"), [(None, "enter"), ("best", "reach"), ("sum", "move")])
@pytest.mark.parametrize("by_operator", [False, True])
def test_a_late_score_does_not_survive_a_removal(keep: Any, step: str, by_operator: bool) -> None:
    game = Game(keep, has_seasons=True)
    game.do("submit", "ann", 1)
    game.park(step, "submit", "ann", 1000)
    if by_operator:
        remove_from_board(operator(game.world), "b", "ann")
    else:
        game.do("clear")
    assert not game.final_rows()


@pytest.mark.slow(after=6)
@pytest.mark.parametrize("keep", [None, "best", "latest"])
@pytest.mark.parametrize("seed", range(3))
def test_rising_scores_and_removals_have_the_same_result_with_faults(keep: Any, seed: int) -> None:
    game, random = Game(keep, has_seasons=bool(seed % 2)), Random(seed)
    expected: dict[str, int] = {}
    with game.world.faults(errors=0.2, seed=seed):
        for score in range(30):
            name = random.choice("abcd")
            action, *arguments = random.choices(
                [("submit", name, score), ("remove", name), ("clear",)], [8, 2, 1]
            )[0]
            if game.ann.call("game.do", action=action, arguments=arguments)["status"] == 0:
                expected = {} if action == "clear" else expected | {name: score}
                if action == "remove":
                    del expected[name]
            game.world.advance(2)
    assert game.final_rows() == sorted(expected.items())


def test_a_worse_score_counts_after_a_clear() -> None:
    game = Game("best")
    game.do("submit", "ann", 5)
    game.do("clear")
    game.do("submit", "ann", 3)
    assert game.final_rows() == [("ann", 3)]


@pytest.mark.parametrize("pause_s", [0, 1])
@pytest.mark.parametrize("rival", [1, 11])
def test_moves_that_miss_the_end_of_a_season_duplicate_nothing(
    game_that_pays_on_time: Game, pause_s: float, rival: int
) -> None:
    game = game_that_pays_on_time
    game.do("submit", "bob", rival)
    game.do("submit", "ann", 10, pause_s=pause_s)
    with failing(game.world, "b.move"):
        for _ in range(2):
            game.do("submit", "ann", 1, pause_s=pause_s)
    game.do("submit", "ann", 1)
    game.world.advance(700)
    catch_up(game.world)
    assert game.prizes() == [[1], [2]]
    assert game.previous_names() == ["ann", "bob"]


def test_a_removed_player_with_a_parked_move_gets_no_prize(game_that_pays_on_time: Game) -> None:
    game = game_that_pays_on_time
    game.do("submit", "bob", 1)
    game.do("submit", "ann", 10)
    game.park("move", "submit", "ann", 1)
    game.do("remove", "ann")
    game.world.advance(700)
    catch_up(game.world)
    assert game.prizes() == [[], [1]]


def test_a_row_whose_removal_is_parked_earns_no_second_prize(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(boards, "BATCH_SIZE", 1)
    game = Game("sum", has_seasons=True)
    game.do("submit", "ann", 10)
    game.park("drop", "remove", "ann")
    game.do("submit", "ann", 1)
    game.world.advance(700)
    catch_up(game.world)
    assert game.prizes() == [[1], []] and game.previous_names() == ["ann"]


def test_a_late_clear_removes_an_older_score_that_was_late_too() -> None:
    game = Game("best")
    game.park("reach", "submit", "ann", 1)
    with failing(game.world, "b.clear"):
        game.do("clear")
        release_parked(game.world)
    assert rows(game.ann, "b") and not game.final_rows()


def test_a_player_whose_last_move_missed_the_season_can_be_removed(game_that_pays_on_time: Game) -> None:
    game = game_that_pays_on_time
    game.do("submit", "ann", 10)
    game.park("move", "submit", "ann", 1)
    game.world.advance(700)
    catch_up(game.world)
    remove_from_board(operator(game.world), "b", "ann", previous=True)
    assert not game.previous_names()


def test_a_late_clear_does_not_let_a_season_pay_again(game_that_pays_on_time: Game) -> None:
    game = game_that_pays_on_time
    game.do("submit", "ann", 1)
    game.park("clear", "clear")
    game.park("move", "submit", "ann", 1)
    game.world.advance(700)
    catch_up(game.world)
    assert game.prizes() == [[1], []] and game.previous_names() == ["ann"]


def test_a_late_removal_applies_to_its_own_season() -> None:
    game = Game("sum", has_seasons=True)
    game.do("submit", "ann", 1000)
    game.park("leave", "remove", "ann")
    game.world.advance(700)
    game.do("submit", "ann", 1)
    assert game.final_rows() == [("ann", 1)] and not game.previous_names()
