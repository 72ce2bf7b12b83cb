"""Matchmaking by another number than the rating. A player named `ann-12` has level 12."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Context, Object
from partition.testing import Client, TestWorld
from tests.support.docs import python_blocks
from tests.unit.connserver.parts.ranked.game import Game, changes


def level(ctx: Context, me: Object) -> float:
    return float(me.named.partition("-")[2])


def search(game: Game, *names: str, **options: str) -> list[Client]:
    players = [game.world.login(name) for name in names]
    game.search(*players, **options)
    game.world.advance(1.5)
    return players


def matches(game: Game) -> list[list[str]]:
    return [sorted(start["teams"]) for start in game.logged("start")]


def test_each_of_many_waiting_players_meets_the_opponent_of_their_level_and_region() -> None:
    game = Game(0, match_by=level, max_gap=3, queues=["eu", "us"])
    levels = range(10, 130, 10)
    search(game, "far-10", queue="us")
    search(game, *(f"a-{each}" for each in levels))
    search(game, *(f"b-{each + 3}" for each in reversed(levels)))
    assert sorted(matches(game)) == sorted([f"a-{each}", f"b-{each + 3}"] for each in levels)
    game.world.check()


@pytest.mark.parametrize(("other_level", "state"), [(4, "playing"), (5, "searching")])
def test_the_window_of_the_guide_widens_up_to_the_gap(other_level: int, state: str) -> None:
    names: dict[str, Any] = {}
    exec("\n".join(python_blocks("ranked.md")), names)
    world = TestWorld([names["plugin"]])
    ann, bob = world.login("ann"), world.login("bob")
    world.put(bob, level=other_level)
    ann.call("arena.search")
    bob.call("arena.search")
    world.advance(13)
    assert ann.call("arena.status")["state"] == "searching"
    world.restart(1)
    world.advance(15)
    assert ann.call("arena.status")["state"] == state


def test_the_gap_counts_each_member_of_a_party() -> None:
    game = Game(0, match_by=level, max_gap=3, team_size=2)
    unequal = search(game, "new-1", "old-21", party="party:a")
    assert [changes(player)[-1]["outcome"] for player in unequal] == ["party_gap"] * 2
    search(game, "a-10", "b-13", party="party:b")
    search(game, "c-14", "d-12")
    assert not matches(game)
    search(game, "e-10")
    assert matches(game) == [["a-10", "b-13", "d-12", "e-10"]]


def test_a_player_whose_match_does_not_start_waits_again_at_the_same_level() -> None:
    game = Game(0, match_by=level, max_gap=3)
    game.failing = {"on_join b-11"}
    search(game, "a-10", "b-11")
    game.world.advance(16)
    search(game, "c-12")
    assert matches(game) == [["a-10", "c-12"]]


@pytest.mark.parametrize(("before", "after"), [(None, level), (level, None)])
def test_a_reload_never_compares_levels_with_ratings(before: Any, after: Any) -> None:
    game = Game(0, match_by=before)
    (ann,) = search(game, "ann-1500")
    game.world.use([game.plugin(match_by=after)])
    search(game, "bob-1500")
    assert changes(ann)[-1]["outcome"] == "queue_changed"


@pytest.mark.parametrize("value", ["nan", "inf", "1e308"])
def test_an_unusable_number_never_reaches_the_queue(value: str) -> None:
    game = Game(0, match_by=level)
    reply = game.world.login(f"ann-{value}").call("ranked.search")
    assert "`match_by` must return" in game.world.incidents[reply["incident"]]
    assert not game.world.all("ranked-ticket")


@pytest.mark.parametrize("options", [{"match_by": "level"}, {"max_gap": -1}])
def test_bad_options_are_named(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"`{min(options)}` must be"):
        Game.plugin(**options)
