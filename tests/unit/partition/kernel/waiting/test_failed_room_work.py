"""What becomes of a room whose hooks or timers have failed."""

from unittest.mock import patch

import pytest

from tests.unit.partition.kernel.waiting.failing_game import (
    FAULTS,
    RUNS,
    Match,
    Table,
    running_game,
)


@pytest.fixture
def game():
    yield from running_game()


@pytest.mark.parametrize(("is_fixed", "gold", "discarded"), [(False, 0, ["table.on_leave"]), (True, 1, [])])
def test_a_failed_on_leave_never_runs_after_its_member_is_back(game, is_fixed, gold, discarded):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    if is_fixed:
        FAULTS.clear()
    game.ann.join("table:1")  # gives the hook its last attempt
    assert game.gold_after(0.1) == gold
    game.deploy_fix()
    assert game.gold_after(1) == gold
    assert not game.parked
    assert [row.method for row in game.world.discarded] == discarded


def test_a_parked_hook_does_not_block_the_name_of_its_room(game):
    FAULTS["on_leave"] = KeyError
    game.ann.call("room.leave", room=game.ann.join("table:1"))
    game.bob.join("table:1")
    assert [table["seats"] for table in game.world.all(Table).values()] == [1]
    assert game.incidents_with("needs the name")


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


def test_a_parked_timer_does_not_block_the_name_of_its_room(game):
    leave_failed_match(game)
    game.bob.join("match:1", payer=game.ann.oid)
    assert RUNS["on_end"] == 1
    assert game.incidents_with("needs the name")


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
