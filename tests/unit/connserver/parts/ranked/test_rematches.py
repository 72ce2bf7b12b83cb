"""Rated rematches: consent, the limit, and every way in which an offer ends."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import pytest

from connserver import ClientError, Context, Object
from partition.testing import Client
from tests.support.late_handlers import catch_up, failing
from tests.unit.connserver.parts.ranked.game import LOST, WON, Game, changes


def played(players: int = 2, rematches: int = 2, **options: Any) -> Game:
    """Return a game whose first player has just won."""
    game = Game(players, rematches=rematches, **options)
    game.start()
    game.world.advance(1)
    win(game)
    return game


def win(game: Game) -> None:
    game.win(game.players[0], str(game.players[0].call("ranked.status")["room"]))
    game.world.advance(1)


def accept(*players: Client) -> None:
    for player in players:
        reply = player.call("ranked.rematch")
        assert reply["status"] == 0, reply


def offers(player: Client) -> list[Any]:
    return [each.get("player", each["state"]) for each in player.events() if each["msg"] == "ranked.rematch"]


@pytest.mark.parametrize(("teams", "size"), [(2, 1), (2, 2), (3, 1)])
def test_a_rematch_needs_everyone_and_rotates_the_sides(teams: int, size: int) -> None:
    game = played(teams * size, teams=teams, team_size=size, queues=["eu"])
    *others, last = game.players
    accept(*others)
    game.world.advance(20)  # the first room closes
    assert others[0].call("ranked.rematch")["code"] == "searching"
    assert last.call("ranked.status").items() >= {"state": "idle", "rematch": True}.items()
    assert offers(last) == ["offered", *(player.user for player in others)]
    accept(last)
    first, second = game.logged("start")
    assert second["teams"] == {key: (team + 1) % teams for key, team in first["teams"].items()}
    assert last.shared(second["room"])["queue"] == "eu" and "rematch" not in last.call("ranked.status")


def test_rematches_are_rated_like_other_matches_up_to_the_limit() -> None:
    game, queued = played(window=999), played(window=999)
    for _ in range(2):
        accept(*game.players)
        queued.start()
        win(queued)
        offers(game.players[0])
        win(game)
    assert game.records() == queued.records() and game.records()[0][2] == 3
    assert not offers(game.players[0]) and game.players[0].call("ranked.rematch")["code"] == "no_rematch"
    game.check_clean()
    game.start()
    win(game)
    accept(*game.players)


@pytest.mark.parametrize("way", ["ranked.cancel", "ranked.search", "logout", "game.erase", "block"])
def test_a_refusal_frees_the_others_at_once(way: str) -> None:
    game = played(respects_blocks=True)
    ann, bob = game.players
    accept(ann)
    if way == "block":
        bob.call("blocks.add", name="p0")
    bob.call("ranked.rematch" if way == "block" else way)
    game.world.advance(1)
    events: Any = ann.events()
    assert [each["state"] for each in events if each["msg"] == "ranked.rematch"] == [
        "offered",
        "accepted",
        "closed",
    ]
    assert [each for each in events if each["msg"] == "ranked.changed"][-1]["outcome"] == "declined"
    assert ann.call("ranked.rematch")["code"] == "no_rematch"
    if way == "ranked.search":
        assert game.states()[1] == "searching" and bob.call("ranked.cancel")["status"] == 0
    assert game.records() == ([WON] if way == "game.erase" else [WON, LOST])
    game.check_clean()


@pytest.mark.parametrize("way", ["ranked.cancel", "logout", "game.erase", "blocks.add"])
def test_consent_can_be_taken_back(way: str) -> None:
    game = played(respects_blocks=True)
    ann, bob = game.players
    accept(ann)
    fields: Any = {"name": "p1"} if way == "blocks.add" else {}
    assert ann.call(way, **fields)["status"] == 0
    assert way != "ranked.cancel" or changes(ann)[-1]["outcome"] == "cancelled"
    assert offers(bob) == ["offered", "p0", "closed"] and bob.call("ranked.rematch")["code"] == "no_rematch"
    game.check_clean()
    assert set(game.states()) == {"idle"}


def test_an_offer_expires_and_guards_apply() -> None:
    game = played()
    ann, bob = game.players
    accept(ann)
    game.failing = {"guard"}
    assert bob.call("ranked.rematch")["code"] == "locked"
    game.failing.clear()
    bob.call("blitz.search")
    game.world.advance(1)
    assert bob.call("ranked.rematch")["code"] == "searching"
    game.world.advance(30)
    assert game.records() == [WON, LOST] and changes(ann)[-1]["outcome"] == "timeout"
    game.check_clean()


def test_a_rematch_waits_for_a_disconnected_player() -> None:
    game = played()
    ann, bob = game.players
    accept(ann)
    game.world.drop(ann)
    accept(bob)
    assert game.states() == ["searching"] * 2
    game.world.resume(ann)
    assert game.states() == ["playing"] * 2 and offers(bob) == ["offered", "p0", "p1"]


@pytest.mark.parametrize("way", ["drop", "leave", "search", "stay"])
def test_an_offer_needs_all_players_at_the_result(way: str) -> None:
    game = Game(2 if way == "drop" else 3, teams=2 if way == "drop" else 3, rematches=1, away_s=2)
    room, loser = game.start(), game.players[-1]
    if way == "drop":
        game.world.drop(loser)
        game.world.advance(3)
    else:
        loser.call("arena.hit", room=room, keys=[loser.user])
    if way == "leave":
        loser.call("room.leave", room=room)
    elif way == "search":
        game.search(loser)
    game.win(game.players[0], room)
    assert game.players[0].call("ranked.rematch").get("code") == (None if way == "stay" else "no_rematch")


def test_a_rematch_that_cannot_start_puts_nobody_into_the_queue() -> None:
    game = played()
    game.failing = {"on_join p1"}
    accept(*game.players)
    game.check_clean()
    assert game.records() == [WON, LOST]


@pytest.mark.parametrize("options", [{"rematches": 0}, {"teams": 3}, {"team_size": 2}, {"queues": ["eu"]}])
@pytest.mark.filterwarnings("ignore:Released clients can no longer")
def test_a_reload_ends_an_offer_that_no_longer_fits(options: dict[str, Any]) -> None:
    game = played()
    accept(game.players[0])
    game.world.use([game.plugin(**{"rematches": 2, **options})])
    game.players[1].call("ranked.rematch")
    game.world.advance(30)
    assert game.records() == [WON, LOST]
    game.check_clean()


def test_a_game_without_rematches_keeps_its_own_method() -> None:
    game = Game()
    plugin = game.plugin()

    @plugin.method("ranked.rematch")
    def rematch(ctx: Context, me: Object) -> str:
        return "own"

    game.world.use([plugin])
    game.win(game.players[0], game.start())
    assert not offers(game.players[0]) and game.players[0].call("ranked.rematch")["result"] == "own"


def test_a_rematch_waits_for_a_late_rating() -> None:
    game = Game(rematches=1)
    with failing(game.world, "ranked.end-search"):
        game.win(game.players[0], game.start())
    assert game.players[0].call("ranked.rematch")["code"] == "matched"
    catch_up(game.world)
    accept(*game.players)
    assert game.records() == [("playing", 1658, 1), ("playing", 1342, 1)]


def test_an_offer_that_arrives_after_its_end_traps_nobody() -> None:
    game = Game(rematches=1)
    with failing(game.world, "ranked.offered"):
        game.win(game.players[0], game.start())
    game.world.advance(40)
    catch_up(game.world)
    game.players[0].call("ranked.rematch")
    assert game.records() == [WON, LOST] and "rematch" not in game.players[0].call("ranked.status")


@pytest.mark.slow
def test_a_cancel_either_wins_or_is_refused() -> None:
    def race(seed: int) -> object:
        game = played(seed=seed, delay_s=0.05)
        ann, bob = game.players
        accept(ann)
        reply, _ = game.world.together(
            partial(ann.call, "ranked.cancel"), partial(bob.call, "ranked.rematch")
        )
        game.world.advance(2)
        assert game.states() == ["playing" if reply["status"] else "idle"] * 2, seed
        game.world.check()
        return reply.get("code")

    assert set(map(race, range(25))) == {None, "matched"}


@pytest.mark.slow
@pytest.mark.parametrize("gateway", [False, True])
@pytest.mark.parametrize("answer", ["ranked.rematch", "ranked.cancel"])
def test_a_crash_at_any_step_changes_nothing(gateway: bool, answer: str) -> None:
    game, calm = Game(rematches=1), Game(rematches=1)

    def play(game: Game) -> None:
        win(game)
        accept(game.players[0])
        assert game.players[1].call(answer)["status"] == 0
        game.world.advance(1)
        if answer == "ranked.rematch":
            win(game)

    game.start()
    calm.start()
    play(calm)
    for step in game.world.steps_of(partial(play, game), gateway=gateway):
        assert game.records() == calm.records() and not game.world.all("ranked-offer"), step
    game.check_clean()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_failing_handlers_leave_nobody_waiting(seed: int) -> None:
    game, random = Game(4, seed=seed, rematches=3, window=9999), Random(seed)

    def finish(player: Client) -> None:
        if room := player.call("ranked.status").get("room"):
            player.call("arena.finish", room=room, outcome={"winner": 0})

    for deployment in range(6):
        with game.world.faults(timeouts=0.1, errors=0.02, seed=6 * seed + deployment):
            for _ in range(50):
                with suppress(ClientError, TimeoutError):
                    finish(player := random.choice(game.players))
                    if player.call("ranked.rematch").get("code") == "no_rematch" or random.random() < 0.1:
                        player.call(random.choice(["ranked.search", "ranked.search", "ranked.cancel"]))
                game.world.advance(random.choice([0.01, 0.5, 2]))
    game.world.advance(100)
    for player in game.players:
        finish(player)
    game.world.advance(100)
    records = game.world.all("ranked-rating").values()
    assert all(record["state"] == "idle" or record["ticket"] for record in records)
    rooms = {facts["room"] for facts in game.logged("start")}
    assert 0 < sum(record["matches"] for record in records) <= 2 * len(rooms)
    assert not game.world.all("ranked-offer") and not game.world.parked
    game.world.check()
