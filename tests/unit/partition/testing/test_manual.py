"""The examples of docs/testing-games.md do what the page says."""

from typing import Any

import pytest

from tests.support.docs import python_blocks

GAME, *TESTS = python_blocks("testing-games.md")
RACY = GAME.partition("@plugin.method")[0] + TESTS.pop(2)


def examples(game: str) -> dict[str, Any]:
    names: dict[str, Any] = {"__name__": __name__}
    exec("\n".join([game, *TESTS, "PLUGIN = plugin"]), names)
    return names


def failing_seeds(game: str, name: str = "test_gold_is_spent_once") -> list[int]:
    test, seeds = examples(game)[name], []
    for seed in range(20):
        try:
            test(seed)
        except AssertionError:
            seeds.append(seed)
    return seeds


@pytest.mark.parametrize("name", ["test_a_gift_costs_gold", "test_a_crash_loses_no_gold"])
def test_both_games_pass_without_overlap(name: str) -> None:
    examples(GAME)[name]()
    examples(RACY)[name]()


def test_some_seeds_find_the_double_spend() -> None:
    seeds = failing_seeds(RACY)
    assert 4 in seeds and len(seeds) < 20, "the page names seed 4"


def test_the_first_game_passes_all_seeds() -> None:
    assert failing_seeds(GAME) == []


def test_failing_handlers_find_the_double_spend() -> None:
    assert failing_seeds(RACY, "test_failures_lose_no_gold")
    assert not failing_seeds(GAME, "test_failures_lose_no_gold")


def test_the_first_world_passes_its_test() -> None:
    examples(python_blocks("worlds.md")[0])["test_an_apple_is_picked_once"]()
