"""What becomes of a room whose hooks or timers have failed."""

from unittest.mock import patch

import pytest

from connserver.admin.calls import abandon_job
from tests.support.operator import operator
from tests.unit.partition.kernel.waiting.failing_game import (
    FAULTS,
    RUNS,
    Club,
    Match,
    Table,
    running_game,
)


@pytest.fixture
def game():
    yield from running_game()


@pytest.mark.parametrize("event", ["nothing", "restart", "split"])
def test_a_member_cannot_rejoin_before_their_parked_on_leave_has_paid(game, event):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    if event == "restart":
        game.world.restart(1)
    elif event == "split":
        game.world._cluster.split(0)
        game.world._cluster.split(1)
    assert game.ann.call("room.join", room="table:1")["code"] == "backlog"
    game.deploy_fix()
    assert game.gold_after(1) == 1
    game.ann.join("table:1")
    assert not game.world.parked + game.world.discarded


def test_a_rejoin_gives_a_parked_on_leave_another_attempt(game):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    FAULTS.clear()
    game.ann.join("table:1")
    assert game.gold_after(0.1) == 1


def test_another_player_cannot_take_the_name_of_a_room_that_has_yet_to_pay(game):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    assert game.bob.call("room.join", room="table:1")["error"] == "refused"
    game.deploy_fix()
    assert game.gold_after(1) == 1
    game.bob.join("table:1")
    assert [table["seats"] for table in game.world.all(Table).values()] == [1]


def notes(game):
    game.world.advance(1)
    (club,) = game.world.all(Club).values()
    return club["notes"]


@pytest.mark.parametrize("is_removed", [False, True])
def test_only_the_hooks_about_the_same_member_wait(game, is_removed):
    FAULTS["lost ann"] = KeyError
    for player in (game.ann, game.bob):
        player.join("club:1")
        game.world.drop(player)
        game.world.resume(player)
    game.ann.call("room.leave", room="club:1")
    game.world.restart(1)
    before = notes(game)
    assert before[:3] == ["start", "lost bob", "back bob"] and not any("ann" in note for note in before)
    assert [row.waiting for row in game.parked] == [2]
    if is_removed:
        abandon_job(operator(game.world), game.parked[0].call)
    else:
        game.deploy_fix()
    assert notes(game)[len(before) :] == ["lost ann", "back ann", "leave ann"][is_removed:]


def test_a_room_whose_on_start_is_parked_starts_only_once(game):
    FAULTS["start"] = KeyError
    game.ann.join("club:1")
    (club,) = game.world.all(Club)
    game.do(lambda ctx, me: [ctx.call(club, Club.restart) for _ in range(3)])
    game.deploy_fix()
    assert notes(game) == ["start"]


def test_a_parked_hook_keeps_no_task_of_the_plugin_running(game):
    FAULTS["on_leave"] = KeyError
    room = game.ann.join("table:1")
    game.world.advance(3)
    game.ann.call("room.leave", room=room)
    served = RUNS["serve"]
    game.world.advance(3)
    assert served > 0
    assert RUNS["serve"] == served
    assert game.parked


def leave_failed_match(game):
    """Let Ann leave a match whose prize is parked, and whose bonus is not due yet."""
    FAULTS["pay"] = KeyError
    room = game.ann.join("match:1", payer=game.bob.oid)
    game.world.advance(1.1)
    game.ann.call("room.leave", room=room)


def test_a_room_outlasts_its_failed_timer_but_no_other(game):
    leave_failed_match(game)
    game.world.restart(1)
    assert game.gold_after(5) == 0
    assert len(game.parked) == 1
    assert RUNS["on_end"] == 0
    game.deploy_fix()
    assert game.gold_after(5) == 1, "she gets the prize, but not the bonus"
    assert RUNS["on_end"] == 1
    assert not game.world.all(Match)


def test_a_room_outlasts_a_timer_that_is_borrowing(game):
    room = game.ann.join("match:1", payer=game.bob.oid)
    (home,) = [group for group in game.groups if group.rooms.get(room)]
    other_group = 1 - home.group
    with game.world.hold(other_group):
        game.world.advance(1.1)
        home.close_room(room, game.world.now)
        game.world.advance(3)
    assert game.gold_after(3) == 1
    assert not game.world.all(Match)


@pytest.mark.parametrize(("is_closed", "gold"), [(False, 1), (True, 0)])
def test_a_room_that_is_left_outlasts_a_timer_behind_a_backlog(game, is_closed, gold):
    room = game.ann.join("match:1", payer=game.bob.oid)
    with patch("partition.kernel.timers.Timers.next_due", float("inf")):  # no due timer gets its turn
        game.world.advance(2)
        if is_closed:
            game.do(lambda ctx, me: ctx.room(room).close())
        else:
            game.ann.call("room.leave", room=room)
    assert game.gold_after(5) == gold
    assert not game.world.all(Match)


def test_matchmaking_avoids_a_room_that_only_awaits_its_parked_hook(game):
    FAULTS["on_leave"] = KeyError
    room = game.ann.join("match", payer=game.bob.oid)
    game.ann.call("room.leave", room=room)
    assert game.bob.join("match", payer=game.ann.oid) != room


def test_a_join_does_not_discard_a_parked_timer(game):
    leave_failed_match(game)
    assert game.bob.call("room.join", room="match:1", payer=game.ann.oid)["code"] == "closed"
    game.deploy_fix()
    assert game.gold_after(2) == 1
    game.bob.join("match:1", payer=game.ann.oid)


def test_only_so_many_rooms_wait(game, monkeypatch):
    monkeypatch.setattr("partition.features.rooms.overdue_work.UNFINISHED_ROOMS", 0)
    leave_failed_match(game)
    assert RUNS["on_end"] == 1
    assert game.incidents_with("was deleted")


def test_closing_a_room_discards_its_parked_timer(game):
    FAULTS["pay"] = KeyError
    room = game.ann.join("match:1", payer=game.bob.oid)
    game.world.advance(1.1)
    game.do(lambda ctx, me: ctx.room(room).close())
    assert RUNS["on_end"] == 1
    assert game.incidents_with("was closed")
