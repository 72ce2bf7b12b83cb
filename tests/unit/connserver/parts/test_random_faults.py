"""Players use the parts at random while handlers fail. Once the faults stop, everything must add up."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from connserver import ClientError
from connserver.parts import passwords
from connserver.testing import Client, TestWorld
from tests.support.accounts import enter
from tests.support.boards import kinds_that_mention
from tests.unit.connserver.parts.accounts import mail_game
from tests.unit.connserver.parts.every_part import BOARDS, DAY_S, friends, new_world, rows
from tests.unit.connserver.parts.purchases import game as shop_game

pytestmark = [pytest.mark.parametrize("seed", range(2)), pytest.mark.slow(after=1)]


def play(
    world: TestWorld, seed: int, act: Callable[[Random], object], steps: int = 80, pause_s: float = 1
) -> None:
    random = Random(seed)
    with world.faults(timeouts=0.15, errors=0.07, seed=seed):
        for _ in range(steps):
            with suppress(ClientError, TimeoutError):
                act(random)
            world.advance(pause_s * random.choice([0.01, 0.1, 2]))
    world.advance(100)
    assert not world.parked
    world.check()


def crowd(seed: int) -> tuple[TestWorld, list[Client]]:
    world = new_world(seed)
    return world, [world.login(f"player{number}") for number in range(4)]


def test_boards_show_every_accepted_score_and_the_last_name(seed: int) -> None:
    world, players = crowd(seed)
    scores: dict[str, list[int]] = {}

    def act(random: Random) -> None:
        player, points = random.choice(players), random.randint(1, 100)
        if random.random() < 0.25:
            player.call("profile.set", name=f"Name {points}")
        elif player.call("game.score", points=points)["status"] == 0:
            scores.setdefault(player.user, []).append(points)

    play(world, seed, act)
    for board, keep in zip(BOARDS, (max, sum, lambda points: points[-1]), strict=True):
        assert rows(players[0], board) == sorted((name, keep(points)) for name, points in scores.items())
        assert rows(players[0], board, "shown") == [
            (each.user, each.call("profile.get")["name"]) for each in players
        ]


def test_prizes_and_recurring_gifts_are_paid_once(seed: int) -> None:
    world, players = crowd(seed)
    for number, player in enumerate(players):
        player.call("game.score", points=10 - number)
    play(world, seed, lambda random: world.advance(700), steps=1)
    assert [world.fields(player)["prizes"] for player in players] == [[1], [2], [3], [4]]
    assert [world.fields(player)["gifts"] for player in players] == [1] * 4


def test_a_streak_pays_once_for_each_day_with_an_accepted_claim(seed: int) -> None:
    world, players = crowd(seed)
    lengths = {player.user: [0] for player in players}
    claimed: set[str] = set()

    def act(random: Random) -> None:
        player = random.choice(players)
        if player.call("game.claim", by_call=random.random() < 0.7)["status"] == 0:
            claimed.add(player.user)

    for day in range(5):
        claimed.clear()
        play(world, 5 * seed + day, act, steps=10)
        for name, days in lengths.items():
            days.append(days[-1] + 1 if name in claimed else 0)
        for player in players:
            player.call("logout")
        world.advance(DAY_S - 100)
        players[:] = [world.login(player.user) for player in players]
    for player in players:
        assert world.fields(player)["streaks"] == [length for length in lengths[player.user] if length]


def test_friends_agree(seed: int) -> None:
    world, players = crowd(seed)
    offline: set[str] = set()

    def act(random: Random) -> None:
        player, other = random.sample(players, 2)
        if player.user in offline:
            players[players.index(player)] = world.login(player.user)
            offline.remove(player.user)
        elif random.random() < 0.3:
            player.call("logout")
            offline.add(player.user)
        else:
            player.call(random.choice(["friends.add"] * 3 + ["friends.remove"]), name=other.user)

    play(world, seed, act, steps=120)
    for player in players:
        if player.user not in offline:
            assert all(online in (None, name not in offline) for name, online in friends(player).items())
    for name in sorted(offline):  # the lists of those who are offline are outdated until they return
        world.login(name).call("logout")
    seen = {
        (stored["owner"], friend["name"]): friend["online"]
        for stored in world.all("friends-list").values()
        for friend in stored["friends"]
    }
    assert seen == {
        (owner, name): name not in offline if (name, owner) in seen else None for owner, name in seen
    }
    for stored in world.all("friends-list").values():
        for sender in stored["requests"]:
            assert (sender, stored["owner"]) in seen and (stored["owner"], sender) not in seen


def test_chat_follows_names_and_an_erasure_leaves_nothing(seed: int) -> None:
    world, players = crowd(seed)
    erased = players[0]
    for player in players:
        player.join("chat")
    until = world.now + 40

    def act(random: Random) -> None:
        player, other = random.sample(players, 2)
        if erased in players and world.now > until and erased.call("game.erase")["status"] == 0:
            players.remove(erased)
            return
        method, fields = random.choice(
            [
                ("chat.say", {"room": "chat", "text": "hello"}),
                ("profile.set", {"name": f"Name {random.randrange(100)}"}),
                ("game.claim", {}),
                ("game.score", {"points": random.randrange(100)}),
                (random.choice(["friends.add", "blocks.add", "chat.report"]), {"name": other.user}),
            ]
        )
        player.call(method, **fields)

    play(world, seed, act, steps=100)
    world.advance(300)
    assert not kinds_that_mention(world, erased.user)
    names = {player.user: player.call("profile.get")["name"] for player in players}
    (channel,) = world.all("chat").values()
    assert {(line["user"], line["name"]) for line in channel["lines"].values()} <= names.items()


@pytest.mark.parametrize("deployments", [3, 8])
def test_every_ranked_match_is_rated_and_rewarded_once(seed: int, deployments: int) -> None:
    world, players = crowd(seed)
    methods = ["ranked.search"] * 7 + ["ranked.cancel"]
    for deployment in range(deployments):
        play(
            world,
            8 * seed + deployment,
            lambda random: random.choice(players).call(random.choice(methods)),
            25,
            pause_s=5,
        )
    for player in players:
        player.call("ranked.cancel")
    world.advance(100)
    statuses: Any = {player.user: player.call("ranked.status") for player in players}
    assert {status["state"] for status in statuses.values()} == {"idle"}
    matches = [status["matches"] for status in statuses.values()]
    assert any(matches) and matches == [world.fields(player)["matches"] for player in players]
    assert rows(players[0], "ranked") == [
        (name, each["rating"]) for name, each in statuses.items() if each["matches"]
    ]
    assert not world.all("duel") and not world.all("ranked-ticket")


def test_rounds_end_and_private_rooms_are_cleaned_up(seed: int) -> None:
    world, players = crowd(seed)
    room = players[0].call("invite.open")["room"]

    def act(random: Random) -> None:
        method = random.choice(["room.join", "room.join", "room.leave", "round.ready", "round.start"])
        random.choice(players).call(method, room=room)

    play(world, seed, act)
    members = {
        player.user for player in players if player.call("round.ready", room=room, ready=False)["status"] == 0
    }
    for table in world.all("table").values():
        assert not table["playing"] and table["ready"].keys() == members and table["host"] in members
    assert not players[0].call("rooms.list")["rooms"]
    play(world, seed, lambda random: players.pop().call("logout") if players else world.advance(700), steps=5)
    world.advance(700)
    assert not world.all("table") and not world.all("invite-code")


def test_purchases_and_refunds_add_up(seed: int) -> None:
    game = shop_game.Game(seed=seed)
    kept: list[str] = []
    unanswered: list[str] = []

    def act(random: Random) -> None:
        choice = random.random()
        if choice < 0.25 and kept:
            receipt = kept.pop(random.randrange(len(kept)))
            (game.steam if receipt.isdigit() else game.google).refund(receipt)
        elif choice < 0.7:
            kept.append(receipt := game.google.buy("gems"))
            unanswered.append(receipt)
            if game.redeem(receipt) == "delivered":
                unanswered.remove(receipt)
        elif (receipt := game.order()).isdigit():
            game.steam.pay(receipt)
            kept.append(receipt)

    play(game.world, seed, act, steps=40, pause_s=100)
    for receipt in unanswered:  # a client keeps a receipt until it is answered
        game.redeem(receipt)
    game.world.advance(3 * 3600)
    assert game.field() == 100 * len(kept)
    assert not {"pending", "paid"} & {*game.records()}
    assert {*kept} <= game.google.acknowledged | game.steam.acknowledged


@patch.object(passwords, "_PARAMETERS", "m=8,t=1,p=1")
def test_every_accepted_request_for_a_mail_sends_a_working_code(seed: int) -> None:
    game = mail_game.Game(seed=seed)

    def request(client: Client, method: str, **fields: str) -> None:
        outcomes: list[str] = []
        play(
            game.world,
            seed,
            lambda _: "ok" in outcomes or outcomes.append(game.ask(client, method, **fields)),
            12,
        )

    request(game.ann, "set_email", email=mail_game.OTHER, password=mail_game.PASSWORD)
    assert game.ask(game.ann, "confirm_email", token=game.mail.code(mail_game.OTHER)) == "ok"
    request(game.guest, "request_reset", email=mail_game.OTHER)
    assert game.finish(game.mail.code(mail_game.OTHER)) == game.ann.user
    assert enter(game.world, "tv", "annika", mail_game.NEW) == game.ann.user
    assert len(game.world.all("account-mail-key")) == 1
