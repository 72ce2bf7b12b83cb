"""One handler of a part fails, later work overtakes it, and then it runs."""

from __future__ import annotations

import pytest

from connserver.testing import TestWorld
from tests.support.boards import kinds_that_mention
from tests.support.idle import skip_time
from tests.support.late_handlers import catch_up, failing
from tests.unit.connserver.parts.every_part import BOARDS, DAY_S, friends, new_world, rows
from tests.unit.connserver.parts.purchases import game as shop_game

score_steps = pytest.mark.parametrize("steps", [(".submit", ".reach"), (".enter", ".move")], ids=str)
both_failures = pytest.mark.parametrize("times_out", [False, True])


@pytest.fixture
def world() -> TestWorld:
    return new_world()


@score_steps
def test_a_late_score_counts_in_its_own_place(world: TestWorld, steps: tuple[str]) -> None:
    ann = world.login("ann")
    ann.call("game.score", points=1)
    with failing(world, *steps):
        ann.call("game.score", points=7)
    ann.call("game.score", points=2)
    catch_up(world)
    assert [rows(ann, board) for board in BOARDS] == [[("ann", 7)], [("ann", 10)], [("ann", 2)]]


@score_steps
@pytest.mark.parametrize("sender", ["annabel", "referee"])
def test_a_late_score_does_not_bring_back_an_erased_player(
    world: TestWorld, steps: tuple[str], sender: str
) -> None:
    ann = world.login("annabel")
    ann.call("game.score", points=1)
    with failing(world, *steps):
        world.login(sender).call("game.score", points=7, name="annabel")
    ann.call("game.erase")
    world.advance(5)
    catch_up(world)
    assert not kinds_that_mention(world, "annabel")


@score_steps
def test_reading_an_empty_board_keeps_its_parked_first_score(world: TestWorld, steps: tuple[str]) -> None:
    ann = world.login("ann")
    with failing(world, *steps):
        ann.call("game.score", points=1)
    for board in BOARDS:
        assert rows(ann, board) == ann.call(f"{board}.around")["rows"] == []
    catch_up(world)
    assert [rows(ann, board) for board in BOARDS] == [[("ann", 1)]] * 3


def test_a_late_score_does_not_reopen_an_expired_season(world: TestWorld) -> None:
    ann = world.login("ann")
    with failing(world, "sum.move"):
        ann.call("game.score", points=1)
    world.advance(700)
    skip_time(world, DAY_S - 700)
    world.advance(700)
    catch_up(world)
    assert not world.fields(ann)["prizes"] and not world.all("sum-ranking")


@pytest.mark.parametrize(
    "steps",
    [
        (".filter-profile", ".update-profile"),
        (".set-profile", ".rename"),
        (".profile-changed", ".renamed"),
        ("chat.on_profile",),
    ],
    ids=str,
)
def test_a_late_name_does_not_replace_a_newer_one(world: TestWorld, steps: tuple[str]) -> None:
    ann = world.login("ann")
    ann.call("game.score", points=1)
    ann.call("chat.say", room=ann.join("chat"), text="hello")
    with failing(world, *steps, times_out=True):
        ann.call("profile.set", name="Old")
        world.advance(1.1)
    assert ann.call("profile.set", name="New")["status"] == 0
    catch_up(world)
    assert [rows(ann, board, "shown") for board in BOARDS] == [[("ann", "New")]] * 3
    assert ann.shared("chat")["lines"]["1"]["name"] == "New"


@score_steps
def test_a_late_score_gets_the_new_name(world: TestWorld, steps: tuple[str]) -> None:
    ann = world.login("ann")
    with failing(world, *steps):
        ann.call("game.score", points=1)
    ann.call("profile.set", name="New")
    catch_up(world)
    assert [rows(ann, board, "shown") for board in BOARDS] == [[("ann", "New")]] * 3


def test_a_name_reaches_the_boards_after_a_failed_profile_handler(world: TestWorld) -> None:
    ann = world.login("ann")
    ann.call("game.score", points=1)
    with failing(world, "profile.profile"):
        ann.call("profile.set", name="New")
    catch_up(world)
    assert rows(ann, "best", "shown") == [("ann", "New")]


def test_a_late_login_keeps_the_name_from_a_newer_token(world: TestWorld) -> None:
    with failing(world, "profile.logged-in"):
        world.login("ann", name="Old").call("logout")
    ann = world.login("ann", name="New")
    catch_up(world)
    assert ann.call("profile.get")["name"] == "New"


@both_failures
@pytest.mark.parametrize("step", ["friends.moved", "friends.note"])
@pytest.mark.parametrize("returns", [False, True])
def test_a_friend_sees_the_last_status(world: TestWorld, step: str, times_out: bool, returns: bool) -> None:
    ann, bob = world.login("ann"), world.login("bob")
    ann.call("friends.add", name="bob")
    bob.call("friends.add", name="ann")
    with failing(world, step, times_out=times_out):
        ann.call("logout")
    if returns:
        world.login("ann")
    catch_up(world)
    assert friends(bob) == {"ann": returns}


def test_a_late_penalty_does_not_replace_a_newer_one(world: TestWorld) -> None:
    ann = world.login("ann")
    with failing(world, "chat.judge-player"):
        ann.call("game.mute", for_s=0)
    ann.call("game.mute", for_s=600)
    catch_up(world)
    assert ann.call("profile.set", name="Loud").get("code") == "muted"


def test_a_hidden_room_is_not_listed_late(world: TestWorld) -> None:
    ann = world.login("ann")
    with failing(world, "rooms.put"):
        ann.call("round.start", room=ann.join("table"))
    world.advance(4)
    catch_up(world)
    assert not ann.call("rooms.list")["rooms"]


@pytest.mark.parametrize("step", ["ranked.wake", "ranked.end-search", "end_match"])
@pytest.mark.parametrize("stay", [True, False])
def test_a_match_is_rated_and_rewarded_long_after_a_failure(world: TestWorld, step: str, stay: bool) -> None:
    players = world.login("ann"), world.login("bob")
    with failing(world, step):
        for player in players:
            player.call("ranked.search")
        world.advance(6)
        for player in () if stay or step == "ranked.wake" else players:
            player.call("logout")
        world.advance(300)
    catch_up(world)
    assert sorted(round(record["mu"]) for record in world.all("ranked-rating").values()) == [1342, 1658]
    assert [world.fields(player)["matches"] for player in players] == [1, 1]


def test_a_late_disconnection_does_not_pause_a_ticket(world: TestWorld) -> None:
    ann = world.login("ann")
    ann.call("ranked.search")
    with failing(world, "ranked.set-online"):
        world.drop(ann)
        world.advance(1)
    world.resume(ann)
    catch_up(world)
    world.advance(60)
    assert ann.call("ranked.status")["state"] == "searching"


def test_a_cancelled_search_is_not_queued_late(world: TestWorld) -> None:
    ann = world.login("ann")
    with failing(world, "ranked.enqueue"):
        ann.call("ranked.search")
    ann.call("ranked.cancel")
    catch_up(world)
    assert not world.all("ranked-ticket")


def test_an_order_whose_first_step_fails_does_not_block_its_product() -> None:
    game = shop_game.Game()
    with failing(game.world, "shop.create-order"):
        assert game.order("crown") == "plugin_error"
    game.world.advance(2 * 3600)
    assert game.order("crown").isdigit()


def test_a_refund_that_fails_is_parked() -> None:
    game = shop_game.Game()
    game.google.refund(game.bought())
    with failing(game.world, "shop.refund"):
        game.world.advance(601)
    catch_up(game.world)
    assert game.field() == 0
