"""Results, forfeits and failures of ranked matches."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from openskill.models import BradleyTerryFull

from connserver.admin.players.privacy import export_user
from connserver.parts.ranked.ratings import RatingModel
from partition.features.administration.objects import put_object
from partition.testing import TestWorld
from tests.support.docs import python_blocks
from tests.support.late_handlers import catch_up
from tests.support.operator import operator
from tests.unit.connserver.parts.ranked.game import LOST, PLAYING, SEARCHING, UNRATED, WON, Game, changes


def test_a_duel_is_rated_once_and_listed() -> None:
    game = Game()
    (ann, bob), room = game.players, game.start()
    assert ann.join(room) == room
    assert game.world.login("eve").call("room.join", room=room)["error"] == "forbidden"
    game.win(ann, room)
    game.win(bob, room)
    ann.call("room.leave", room=room)
    assert game.records() == [WON, LOST] and len(game.logged("end")) == 1
    events = changes(bob)
    assert [event["state"] for event in events] == ["searching", "playing", "idle"]
    assert events[-1].items() >= {"outcome": "finished", "place": 2, "change": -158}.items()
    assert [(row["name"], row["score"]) for row in bob.call("ranked.top")["rows"]] == [
        ("p0", 1658),
        ("p1", 1342),
    ]
    assert bob.call("game.rating")["result"] == 1342
    assert bob.call("game.export")["data"]["game.ranked.rating"]["rating"] == 1342
    assert "deviation" not in bob.call("game.export")["data"]["game.ranked.rating"]
    assert export_user(operator(game.world), bob.user).data["game.ranked.rating"]["deviation"] > 0
    game.check_clean()


@pytest.mark.parametrize(
    ("size", "outcome", "places"),
    [(1, {}, [1, 1]), (2, {"winner": 1}, [2, 1]), (1, {"scores": [3, 9, 3, -1]}, [2, 1, 2, 4])],
)
def test_ratings_are_those_of_openskill(size: int, outcome: dict[str, Any], places: list[int]) -> None:
    game, model = Game(size * len(places), teams=len(places), team_size=size, window=999), BradleyTerryFull()
    ratings = {player.user: 1200 + 150 * number for number, player in enumerate(game.players)}
    game.rate(*ratings.values())
    room = game.start()
    game.players[0].call("arena.finish", room=room, outcome=outcome)
    teams: Any = [[] for _ in places]
    for name, team in game.logged("start")[0]["teams"].items():
        teams[team].append(model.rating(ratings[name] / 60, name=name))
    expected = {player.name: player for team in model.rate(teams, [*map(float, places)]) for player in team}
    for record in game.world.all("ranked-rating").values():
        player = expected[record["player"]]
        former = ratings[record["player"]]
        assert record["mu"] - former == pytest.approx((player.mu * 60 - former) / (len(places) - 1))
        assert (
            record["sigma"] == pytest.approx(player.sigma * 60)
            if len(places) == 2
            else 480 < record["sigma"] < 490
        )
    assert game.logged("end") == [{"places": places}]


def test_an_invalid_result_rates_nobody() -> None:
    game = Game()
    room = game.start()
    for outcome in ({"winner": 2}, {"winner": "p0"}, {"scores": [1]}, {"scores": {"p0": 1, "p1": 2}}):
        reply = game.players[0].call("arena.finish", room=room, outcome=outcome)
        assert "ValueError: finish:" in game.world.incidents[str(reply["incident"])]
    assert game.records() == [PLAYING] * 2


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "way", ["leave", "logout", "drop", "ban", "all leave", "all drop", "closes", "fails"]
)
def test_leaving_is_a_loss(way: str) -> None:
    game = Game()
    (ann, bob), room = game.players, game.start()
    game.closes_on_leave, game.failing = way == "closes", {"on_leave"} if way == "fails" else set()
    for player in (ann, bob) if way.startswith("all") else (ann,):
        if way.endswith("drop"):
            game.world.drop(player)
            game.world.advance(1)
        elif way == "ban":
            reply = game.world.login("mod", ["moderator"]).call("moderation.ban", name="p0", minutes=5)
            assert reply["status"] == 0, reply
        elif way == "logout":
            player.call("logout")
        else:
            player.call("room.leave", room=room)
    game.world.advance(31 if way.endswith("drop") else 0)
    assert game.records() == [LOST, WON]
    game.check_clean()


def test_players_who_vanish_together_all_lose() -> None:
    game = Game(away_s=2)
    game.start()
    for player in game.players:
        game.world.drop(player)
    game.world.advance(3)
    assert game.records() == [LOST, LOST] and game.logged("end") == [{"places": [2, 2]}]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("way", ["resume", "login", "outage"])
def test_coming_back_in_time_is_no_forfeit(way: str) -> None:
    game = Game()
    ann, room = game.players[0], game.start()
    game.world.drop(ann)
    game.world.advance(20)
    if way == "outage":
        game.world.restart(600)
        game.world.advance(5)
    if way == "resume":
        game.world.resume(ann)
    else:
        ann = game.world.login("p0")
        assert changes(ann)[-1]["room"] == room
    assert ann.shared(room)["away"] == {}
    game.world.advance(130)
    game.win(ann, room)
    assert game.records() == [WON, LOST]


@pytest.mark.slow
@pytest.mark.parametrize("is_graceful", [False, True])
def test_nobody_loses_by_giving_up_on_a_long_outage(is_graceful: bool) -> None:
    game = Game()
    game.start()
    for player in game.players if is_graceful else ():
        game.world.drop(player)  # gateways stop first
    game.world.restart(600)
    if not is_graceful:
        game.world.drop(game.players[0])
    game.world.advance(45)
    assert game.records() == [UNRATED] * 2
    game.check_clean()


@pytest.mark.parametrize(
    ("downtime_s", "records"), [(0, [LOST, WON]), (-9, [LOST, WON]), (600, [UNRATED] * 2)]
)
def test_a_match_of_the_previous_release_keeps_its_downtime(downtime_s: float, records: list[object]) -> None:
    game = Game()
    game.start()
    for group in game.world._cluster.groups:
        for image in group.store.images("arena"):
            stored = put_object(group.dispatcher, image.oid, "arena", {"ranked_downtime": 1e11 + downtime_s})
            group.apply(stored, game.world.now)
    game.world.drop(game.players[0])
    game.world.advance(45)
    assert game.records() == records


def test_a_leaver_loses_although_the_team_wins() -> None:
    game = Game(4, team_size=2)
    ann, bob, *others = game.players
    game.search(ann, bob, party="party:a")
    game.search(*others)
    game.world.advance(1.5)
    room = changes(ann)[-1]["room"]
    ann.call("room.leave", room=room)
    game.search(ann)
    game.win(bob, room)
    assert game.records() == [("searching", 1382, 1), ("idle", 1618, 1), *[("idle", 1382, 1)] * 2]


def test_a_forfeit_costs_as_much_as_the_last_place() -> None:
    left, stayed = Game(4, teams=4), Game(4, teams=4)
    left.players[0].call("room.leave", room=left.start())
    stayed.players[0].call("arena.finish", room=stayed.start(), outcome={"scores": [1, 2, 3, 4]})
    assert left.records() == [min(stayed.records()), *[PLAYING] * 3]


def test_an_erased_player_blocks_nobody_and_stays_erased() -> None:
    game = Game()
    game.start()
    with game.world.hold():
        game.players[0].start("game.erase")
        game.world.advance(1)
    game.check_clean()
    assert game.records() == [WON]
    assert [row["name"] for row in game.players[1].call("ranked.top")["rows"]] == ["p1"]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("failing", ["on_join p0", "on_join p1", "on_start"])
def test_a_match_that_cannot_start_is_not_rated(failing: str) -> None:
    game = Game()
    game.failing = {failing}
    if room := game.start():
        assert game.players[0].call("arena.team", room=room)["code"] == "not_started"
    game.world.advance(16)
    for player, record in zip(game.players, game.records(), strict=True):
        if failing in ("on_start", f"on_join {player.user}"):
            assert record == UNRATED and changes(player)[-1]["outcome"] == "aborted"
        else:
            assert record == SEARCHING and player.call("ranked.cancel")["status"] == 0
    game.check_clean()


def test_a_no_show_is_not_rated() -> None:
    game = Game()
    game.search(*game.players)
    (queue,) = game.world.all("ranked-queue")
    with game.world.hold():
        game.world.advance(1.5)
        game.world.drop(next(player for player in game.players if player.group != game.world.group_of(queue)))
    game.world.advance(16)
    assert sorted(game.records()) == [UNRATED, SEARCHING]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("failing", ["", "on_end"])
def test_a_closed_room_is_not_rated(failing: str) -> None:
    game = Game()
    game.failing = {failing}
    game.players[0].call("game.close", name=game.start())
    assert game.records() == [UNRATED] * 2
    game.check_clean()


def test_a_running_match_keeps_its_shape_in_a_reload() -> None:
    game = Game()
    room = game.start()
    game.world.use([game.plugin(teams=3, team_size=2, queues=["eu"])])
    game.win(game.players[0], room)
    assert game.records() == [WON, LOST]


@pytest.mark.slow
@pytest.mark.parametrize("gateway", [False, True])
def test_a_crash_at_any_step_changes_nothing(gateway: bool) -> None:
    game = Game(4, team_size=2)

    def play() -> None:
        game.search(*game.players[:2], party="party:a")
        game.search(*game.players[2:])
        game.world.advance(3)
        game.win(game.players[0], str(game.players[0].call("ranked.status")["room"]))

    for step in game.world.steps_of(play, gateway=gateway):
        assert game.records() == [("idle", 1618, 1)] * 2 + [("idle", 1382, 1)] * 2, step
    game.check_clean()


@pytest.mark.slow
def test_the_five_against_five_of_the_guide() -> None:
    names: dict[str, Any] = {}
    exec("\n".join(python_blocks("ranked.md")), names)
    world = TestWorld([names["plugin"]])
    players = [world.login(f"p{number}") for number in range(10)]
    opened = players[0].call("parties.open")
    party = str(opened["room"])
    for player in players[:3]:
        player.call("parties.enter", invitation=opened["invitation"])
        player.join(party)
    for player in players:
        player.call("league.search", queue="eu", party=party if player in players[:3] else "")
    world.advance(302)
    (battle,) = world.all("battle").values()
    assert battle["places"] == [1, 1] and len({battle["teams"][player.user] for player in players[:3]}) == 1
    assert players[0].call("league.top")["players"] == 10
    world.check()


@pytest.mark.slow
@pytest.mark.parametrize("way", ["room.leave", "logout"])
def test_dodging_is_a_loss(way: str) -> None:
    def race(seed: int) -> tuple[str, int, int]:
        game = Game(seed=seed, delay_s=0.05)
        (ann, bob), game.closes_on_leave = game.players, True

        def dodge() -> None:
            game.search(ann)
            while not (rooms := [event["room"] for event in ann.events() if event["msg"] == "room.shared"]):
                game.world.advance(0.005)
            fields: Any = {} if way == "logout" else {"room": rooms[0]}
            ann.call(way, **fields)

        game.world.together(dodge, partial(game.search, bob))
        game.world.advance(1)
        assert game.records()[0] == LOST and not game.world.incidents, seed
        return game.records()[1]

    assert set(map(race, range(20))) - {WON} == {SEARCHING}


def test_a_requeued_player_keeps_the_waiting_time() -> None:
    game = Game(3)
    game.rate(1500, 1700, 1700)
    game.failing = {"on_join p1"}
    game.search(*game.players[:2])
    game.world.advance(27)
    game.search(game.players[2])
    game.world.advance(2)
    assert game.states() == ["playing", "idle", "playing"]


@pytest.mark.parametrize("ways", ["hit hit hit", "hit hit leave", "leave leave leave", "leave both hit"])
def test_the_last_one_standing_wins(ways: str) -> None:
    game = Game(4, teams=4)
    room = game.start()
    for player, way, place in zip(game.players, ways.split(), (4, 3, 2), strict=False):
        for _ in range(0 if way == "leave" else 2):
            assert player.call("arena.hit", room=room, keys=[player.user])["status"] == 0
        if way != "hit":
            player.call("room.leave", room=room)
        event = changes(player)[-1]
        assert (event["place"], event["outcome"]) == (place, "forfeit" if way == "leave" else "finished")
    assert game.records() == [LOST, ("idle", 1447, 1), ("idle", 1553, 1), WON]
    assert [sorted(end["places"]) for end in game.logged("end")] == [[1, 2, 3, 4]]
    game.check_clean()


def test_eliminated_teams_can_tie_and_keep_their_places() -> None:
    game = Game(4, teams=4)
    ann, room = game.players[0], game.start()
    assert "eliminate:" in game.world.incidents[str(ann.call("arena.hit", room=room, keys=["x"])["incident"])]
    ann.call("arena.hit", room=room, keys=["p0", "p1"])
    game.win(ann, room)
    assert [changes(player)[-1]["place"] for player in game.players] == [3, 3, 1, 1]


@pytest.mark.slow
def test_a_crowd_that_vanishes_together_draws() -> None:
    game = Game(20, teams=20, away_s=2)
    game.start()
    for player in game.players[1:]:
        game.world.drop(player)
    game.world.advance(3)
    assert game.records() == [WON, *[("idle", 1492, 1)] * 19]


@pytest.mark.parametrize("places", [[1, 1, 3, 4, 5, 6, 7, 8], [1, 2, 2, 4, 5], [1, 1, 1, 4, 4, 6]])
def test_a_better_place_gains_more(places: list[int]) -> None:
    gains = [round(team[0][0]) for team in RatingModel().rate([[(1500, 500)]] * len(places), places)]
    assert [1 + sum(other > gain for other in gains) for gain in gains] == places


def test_extreme_ratings_do_not_overflow() -> None:
    strong, weak = RatingModel().rate([[(1e6, 1)] * 16, [(-1e6, 1)] * 16], [2, 1])
    assert -1 < strong[0][0] < 0 < weak[0][0] < 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["short outage", "resumes", "acts", "stays", "clock"])
def test_only_a_player_who_never_returns_is_excused(way: str) -> None:
    game = Game()
    ann, room = game.players[0], game.start()
    game.world.advance(55)
    if way == "resumes":
        game.world.drop(ann)
    if way == "clock":
        game.set_clock(-3600)
    else:
        game.world.restart(110 if way == "short outage" else 130)
    game.world.advance(25 if way == "stays" else 1)
    if way == "resumes":
        ann = game.world.login("p0")
    elif way == "acts":
        ann.call("arena.team", room=room)
    game.world.drop(ann)
    game.world.advance(41)
    assert game.records() == [LOST, WON]


def test_a_forfeit_lists_no_discarded_work() -> None:
    game = Game()
    room = game.start()
    for player in game.players:
        player.call("room.leave", room=room)
    game.world.advance(1)
    assert not game.world.discarded


def test_a_failing_on_back_still_counts_as_a_return() -> None:
    game = Game()
    ann, room, game.failing = game.players[0], game.start(), {"on_back"}
    game.world.drop(ann)
    game.world.resume(ann)
    assert ann.shared(room)["away"] == {}


def test_a_failing_on_leave_forfeits_at_once_and_only_once() -> None:
    game = Game()
    room = game.start()
    game.failing = {"on_leave"}
    game.players[0].call("room.leave", room=room)
    assert game.records() == [LOST, WON]
    assert game.world.parked
    game.failing.clear()
    catch_up(game.world)
    assert game.records() == [LOST, WON] and len(game.logged("end")) == 1


def test_a_late_on_leave_of_a_party_does_not_cancel_its_next_search() -> None:
    game = Game(team_size=2)
    ann, bob = game.players
    game.search(ann, bob, party="party:a")
    game.failing = {"on_leave"}
    bob.call("room.leave", room="party:a")
    assert game.states() == ["idle", "idle"] and game.world.parked
    game.world.advance(1)
    game.search(ann, party="party:a")
    game.failing.clear()
    catch_up(game.world)
    assert game.states() == ["searching", "idle"]
    bob.join("party:a")
    assert game.states() == ["idle", "idle"]


def test_the_game_can_admit_spectators() -> None:
    game = Game()
    room, eve = game.start(), game.world.login("eve")
    assert eve.call("game.watch", name=room)["status"] == 0
    assert eve.shared(room).keys() == {"phase", "queue", "teams", "away", "places"}
    assert eve.call("arena.finish", room=room, outcome={})["status"] != 0
