"""Searching, cancelling and parties."""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random
from typing import Any

import pytest

from connserver import Plugin
from connserver.parts import Ranked, Ranking
from connserver.parts.ranked import queues
from tests.unit.connserver.parts.ranked.game import PLAYING, SEARCHING, UNRATED, Game, changes


@pytest.mark.parametrize(("max_window", "state"), [(None, "playing"), (199, "searching")])
def test_the_longest_wait_widens_the_window(max_window: float | None, state: str) -> None:
    game = Game(max_window=max_window)
    game.rate(1500, 1700)
    game.search(game.players[0])
    game.world.advance(7)
    game.search(game.players[1])
    game.world.advance(2)
    assert game.states() == ["searching"] * 2
    game.world.advance(3)
    assert game.states() == [state] * 2


def test_queues_are_separate() -> None:
    game = Game(3, queues=["eu", "us"])
    for player, queue in zip(game.players, ["eu", "us", ""], strict=True):
        game.search(player, queue=queue)
    game.world.advance(2)
    assert game.records() == [PLAYING, SEARCHING, PLAYING]
    assert game.world.login("eve").call("ranked.search", queue="moon")["code"] == "no_queue"
    assert game.world.login("mal").call("ranked.search", rating=1)["error"] == "bad_argument"


def test_a_player_has_one_search_across_tabs_and_parts() -> None:
    game, codes = Game(), []
    tab = game.world.login("p0")
    for player in game.players:
        player.call("blitz.search")
        game.world.advance(2)
        codes += [tab.call(f"{name}.search")["code"] for name in ("ranked", "blitz")]
    assert codes == ["searching", "searching", "matched", "matched"]
    assert tab.call("blitz.cancel")["code"] == "matched"
    room = str(tab.call("blitz.status")["room"])
    assert "'p1'" not in str(tab.shared(room))
    game.players[1].call("room.leave", room=room)
    assert [tab.call(f"{name}.status")["rating"] for name in ("ranked", "blitz")] == [1500, 1658]


@pytest.mark.parametrize("way", ["returns", "drop", "logout"])
def test_an_offline_player_is_not_matched(way: str) -> None:
    game = Game()
    ann, bob = game.players
    game.search(ann)
    if way == "logout":
        ann.call("logout")
    else:
        game.world.drop(ann)
    game.search(bob)
    game.world.advance(25)
    if way == "returns":
        game.world.resume(ann)
    game.world.advance(6)
    assert game.records() == ([PLAYING] * 2 if way == "returns" else [UNRATED, SEARCHING])


@pytest.mark.parametrize("is_reloaded", [True, False])
def test_a_logout_cancels_the_search_unless_another_tab_is_open(is_reloaded: bool) -> None:
    game = Game()
    ann, _ = game.players
    game.search(ann)
    if is_reloaded:
        game.world.drop(ann)
    game.world.login(ann.user).call("logout")
    assert game.records() == [UNRATED if is_reloaded else SEARCHING]


def test_a_party_needs_the_consent_of_every_member() -> None:
    game = Game(4, team_size=2)
    ann, bob, *others = game.players
    bob.join("party:a")
    game.search(ann, party="party:a")
    game.search(*others)
    game.world.advance(31)
    assert [event["player"] for event in bob.events() if event["msg"] == "ranked.ready"] == ["p0"]
    assert changes(ann)[-1]["outcome"] == "timeout"
    assert game.records() == [UNRATED, SEARCHING, SEARCHING]


def test_only_members_of_a_party_that_fits_can_search() -> None:
    game = Game()
    ann, bob = game.players
    for player, room in ((ann, "party:a"), (bob, "party:a"), (bob, "party:b"), (ann, "hall")):
        player.join(room)
    for room in ("party:a", "party:b", "party:c", "hall"):
        game.world.advance(1)
        assert ann.call("ranked.search", party=room)["code"] == (
            "too_many" if room == "party:a" else "no_party"
        )
    game.check_clean()


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("way", ["cancel", "leave", "join", "erase", "smaller teams", "other queues"])
def test_a_party_is_withdrawn_as_a_whole(way: str) -> None:
    game = Game(team_size=2)
    ann, bob = game.players
    game.search(ann, bob, party="party:a")
    game.failing = {"on_leave"}
    action, outcome = {
        "cancel": (lambda: bob.call("ranked.cancel"), "cancelled"),
        "leave": (lambda: bob.call("room.leave", room="party:a"), "party_changed"),
        "join": (lambda: game.world.login("cy").join("party:a"), "party_changed"),
        "erase": (lambda: bob.call("game.erase"), "party_changed"),
        "smaller teams": (lambda: game.world.use([game.plugin()]), "queue_changed"),
        "other queues": (lambda: game.world.use([game.plugin(team_size=2, queues=["eu"])]), "queue_changed"),
    }[way]
    action()
    game.check_clean()
    assert set(game.records()) == {UNRATED} and changes(ann)[-1]["outcome"] == outcome


def test_a_cancel_overtakes_the_answer_of_the_party() -> None:
    game = Game(0)
    host = game.world.login("host")
    host.join("party:a")
    (party,) = game.world.all("party")
    ann = host if host.group != game.world.group_of(party) else game.world.login("ann", apart_from=host)
    host.call("room.leave", room="party:a")
    ann.join("party:a")
    with game.world.hold():
        reply = ann.start("ranked.search", party="party:a")
        assert ann.call("ranked.cancel")["status"] == 0
    assert reply()["status"] == 0 and game.records() == [UNRATED]
    game.check_clean()


@pytest.mark.slow
def test_a_cancel_succeeds_exactly_if_there_is_no_match() -> None:
    def race(seed: int) -> bool:
        game = Game(seed=seed, delay_s=0.3)

        def hesitate() -> bool:
            game.search(game.players[seed % 2])
            game.world.advance(0.7 + seed / 50)
            return game.players[seed % 2].call("ranked.cancel")["status"] == 0

        is_cancelled, _ = game.world.together(hesitate, partial(game.search, game.players[1 - seed % 2]))
        game.world.advance(5)
        assert set(game.records()) == ({UNRATED, SEARCHING} if is_cancelled else {PLAYING}), seed
        return bool(is_cancelled)

    assert set(map(race, range(30))) == {False, True}


def test_a_match_spans_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "PAGE_TICKETS", 2)
    game = Game(10, team_size=3)
    game.rate(*range(1500, 1510))
    game.search(game.players[0], game.players[9])
    for first in range(1, 9, 2):
        game.search(*game.players[first : first + 2], party=f"party:{first}")
    game.world.advance(2)
    assert game.states().count("playing") == 6


@pytest.mark.slow
def test_a_crowd_is_matched_in_bursts() -> None:
    game = Game(100)
    game.start()
    assert game.records() == [PLAYING] * 100
    assert sum("game.ranked.wake" in step.causes for step in game.world.steps) == 4


def test_invalid_options_are_named() -> None:
    board = Ranking(Plugin("game", "1"), "best")
    invalid: Any = {"teams": 1, "team_size": 17, "queues": [], "max_window": 5, "away_s": -1, "board": board}
    for option, value in invalid.items():
        with pytest.raises(ValueError, match=f"`{option}`"):
            Ranked(Plugin("game", "1"), "ranked", **{option: value})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_players_are_rated_once_per_match(seed: int) -> None:
    game = Game(8, seed=seed, delay_s=0.2, team_size=2, window=2000, away_s=3)
    world, random = game.world, Random(seed)

    def act(number: int) -> None:
        player = game.players[number]
        party = player.join(f"party:{number // 2}") if number < 4 else ""
        for _ in range(50):
            world.advance(random.random())
            status = player.call("ranked.status")
            room, choice = status["room"], random.random()
            if choice < 0.6:
                player.call("ranked.search", party=random.choice([party, party, ""]))
            elif choice < 0.7:
                if player.call("ranked.cancel")["status"] == 0:
                    world.advance(1.5)
                    assert player.call("ranked.status")["state"] == "idle"
            elif choice < 0.75:
                world.drop(player)
                world.advance(5 * random.random())
                world.resume(player)
            elif choice < 0.78:
                world.crash_after(random.randint(1, 9))
            elif choice < 0.85 and (room or party) and status["state"] != "matched":
                player.call("room.leave", room=room or party)
                player.join(party or "hall")
            elif room:
                player.call("arena.finish", room=room, outcome={"winner": number % 2})
            searches = [
                entrant["record"]
                for ticket in world.all("ranked-ticket").values()
                for entrant in ticket["entrants"]
            ]
            seats = [
                arena["ranked_seats"][key]["record"]
                for arena in world.all("arena").values()
                for key in arena["ranked_unsettled"].keys() & arena["ranked_seats"].keys()
            ]
            assert len({*searches, *seats}) == len(searches) + len(seats)
        world.drop(player)

    world.together(*(partial(act, number) for number in range(8)))
    world.advance(50)
    game.check_clean()
    played = Counter(name for start in game.logged("start") for name in start["teams"])
    assert played and set(game.states()) == {"idle"}
    assert [matches for _, _, matches in game.records()] == [played[player.user] for player in game.players]


@pytest.mark.parametrize("seconds", [-3600, 40, 3600])
def test_tickets_ignore_downtime_and_the_clock(seconds: float) -> None:
    game = Game(3)
    game.rate(1500, 1800, 1500)
    ann, _, cy = game.players
    game.search(*game.players)
    game.world.drop(ann)
    game.world.drop(cy)
    game.set_clock(seconds)
    game.world.advance(1)
    game.world.login("p0")
    game.world.advance(12)
    assert game.states() == ["searching"] * 3
    game.world.advance(30)
    assert game.states() == ["playing", "playing", "idle"]


def test_a_game_can_seed_its_random_numbers() -> None:
    game = Game(8)
    game.failing = {"seed"}
    game.start()
    assert game.records() == [PLAYING] * 8 and len(game.world.all("arena")) == 4


def test_refusals_name_the_part() -> None:
    ann, bob = Game(queues=["masters", "open"]).players
    assert ann.call("ranked.search").items() >= {"code": "locked", "reason": "ranked"}.items()
    reply = bob.call("ranked.search", queue="open", party=bob.join("lobby"))
    assert "lacks the `party` decorator of ranked" in str(reply["reason"])
