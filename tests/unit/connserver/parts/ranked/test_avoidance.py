"""Matching that respects blocks."""

from __future__ import annotations

from itertools import combinations
from random import Random
from typing import Any

import pytest

from connserver import Plugin
from connserver.parts import Blocks, Ranked
from connserver.parts.ranked.matching import Party, Pool
from partition.testing import Client
from tests.support.boards import kinds_that_mention
from tests.support.late_handlers import catch_up, failing
from tests.unit.connserver.parts.ranked.game import LOST, WON, Game


def block(player: Client, *names: str) -> None:
    for name in names:
        assert player.call("blocks.add", name=name)["status"] == 0


@pytest.mark.parametrize("blocker", [0, 1])
@pytest.mark.parametrize("is_searching", [False, True])
def test_a_blocked_player_is_passed_over(blocker: int, is_searching: bool) -> None:
    game = Game(3, respects_blocks=True)
    game.rate(1500, 1500, 1590)
    game.search(*game.players if is_searching else ())
    block(game.players[blocker], f"p{1 - blocker}")
    game.search(*() if is_searching else game.players)
    game.world.advance(1.5)
    assert sorted(game.states()[:2]) == ["playing", "searching"] and game.states()[2] == "playing"


def test_the_blocked_player_sees_an_empty_queue_until_the_block_is_removed() -> None:
    game, empty = Game(respects_blocks=True), Game(respects_blocks=True)
    block(game.players[0], "p1")
    game.start()
    empty.search(empty.players[1])
    game.world.advance(60)
    assert game.players[1].events() == empty.players[1].events()
    assert "ranked-ticket" not in kinds_that_mention(game.world, "p1")
    game.players[0].call("blocks.remove", name="p1")
    game.world.advance(1.5)
    assert game.states() == ["playing"] * 2


@pytest.mark.parametrize(("blocker", "blocked"), [(1, 2), (2, 1), (2, 3), (0, 1)])
def test_a_block_counts_for_the_whole_match_but_not_within_a_party(blocker: int, blocked: int) -> None:
    game = Game(4, team_size=2, respects_blocks=True)
    block(game.players[blocker], f"p{blocked}")
    game.search(*game.players[:2], party="party:a")
    game.search(*game.players[2:])
    game.world.advance(3)
    assert set(game.states()) == {"playing" if blocker == 0 else "searching"}


def test_only_the_newest_blocks_count() -> None:
    game = Game(respects_blocks=True, max_blocks=2)
    block(game.players[0], "p1", game.world.login("champion").user)
    assert not game.start()
    block(game.players[0], game.world.login("master").user)
    game.world.advance(1.5)
    assert game.states() == ["playing"] * 2


def test_a_block_is_no_way_out_of_a_match() -> None:
    game = Game(respects_blocks=True)
    room = game.start()
    block(game.players[0], "p1")
    game.win(game.players[1], room)
    assert game.records() == [LOST, WON]


def test_a_block_outlasts_an_erasure() -> None:
    game = Game(respects_blocks=True)
    block(game.players[0], "p1")
    game.players[1].call("game.erase")
    game.world.advance(5)
    game.search(game.players[0])
    game.search(game.world.login("p1"))
    game.world.advance(3)
    assert game.states() == ["searching"] * 2
    game.world.check()


def test_a_late_update_does_not_undo_a_block() -> None:
    game = Game(respects_blocks=True)
    ann, bob = game.players
    game.search(ann)
    with failing(game.world, "ranked.set-online"):
        block(ann, game.world.login("someone").user)
    block(ann, "p1")
    game.search(bob)
    catch_up(game.world)
    assert game.states() == ["searching"] * 2


@pytest.mark.slow
def test_a_crash_at_any_step_loses_no_block() -> None:
    game = Game(respects_blocks=True)

    def play() -> None:
        game.search(game.players[0])
        block(game.players[0], "p1")
        game.search(game.players[1])
        game.world.advance(3)

    for step in game.world.steps_of(play):
        assert game.states() == ["searching"] * 2, step


def test_a_reload_turns_blocks_on_and_off() -> None:
    game = Game(3)
    ann, bob, early = game.players
    game.rate(1500, 1500, 3000)
    block(ann, "p1")
    game.search(early)
    game.world.use([game.plugin(respects_blocks=True)])
    game.search(ann, bob)
    game.world.advance(3)
    assert game.states() == ["searching"] * 3
    game.world.use([game.plugin()])
    game.world.advance(3)
    assert game.states() == ["playing", "playing", "searching"]
    game.world.check()


@pytest.mark.parametrize(("teams", "size"), [(2, 1), (4, 1), (2, 5)])
def test_no_match_has_a_conflict_and_no_duel_is_missed(teams: int, size: int) -> None:
    for seed in range(100):
        random = Random(seed)
        waiting = {n: Party(random.randrange(60), n, random.randint(1, size), 30, n) for n in range(20)}
        pairs = random.sample(list(combinations(waiting, 2)), random.randrange(180))
        conflicts = {n: {sum(pair) - n for pair in pairs if n in pair} for n in waiting}
        for match in Pool(list(waiting.values()), teams, size, conflicts).matches():
            parties = [waiting.pop(party.ticket) for team in match for party in team]
            assert [sum(party.size for party in team) for team in match] == [size] * teams
            assert not any(a.ticket in conflicts[b.ticket] for a, b in combinations(parties, 2))
            assert any(all(abs(a.rating - b.rating) <= 30 for b in parties) for a in parties)
        for a, b in combinations(waiting.values(), 2) if teams * size == 2 else ():
            assert a.ticket in conflicts[b.ticket] or abs(a.rating - b.rating) > 30


def test_players_with_many_blocks_do_not_stall_the_others() -> None:
    parties = [Party(rating, n, 1, 100, n) for n, rating in enumerate([50, 50, 40, 40, 60, 60])]
    conflicts = {0: {2, 3}, 1: {4, 5}, 2: {0}, 3: {0}, 4: {1}, 5: {1}}
    (match,) = Pool(parties, 2, 2, conflicts).matches()
    assert {party.ticket for team in match for party in team} == {2, 3, 4, 5}


@pytest.mark.parametrize(
    "option",
    [
        {"blocks": True},
        {"blocks": Blocks(Plugin("other", "1"), "blocks")},
        {"max_blocks": 0},
        {"max_blocks": 101},
        {"rematches": True},
        {"rematches": -1},
    ],
)
def test_a_wrong_option_is_named(option: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"`{min(option)}` must be"):
        Ranked(Plugin("game", "1"), "ranked", **option)
