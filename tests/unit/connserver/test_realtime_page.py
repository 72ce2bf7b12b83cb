"""docs/realtime.md: its example behaves as the page describes, including after a failover."""

from __future__ import annotations

from textwrap import dedent, indent
from typing import Any

import pytest

from partition.testing import TestWorld
from tests.support.docs import python_blocks


def start_arena() -> tuple[TestWorld, Any, Any, str]:
    """A world with the page's plugin, two clients, and the name of the room that both have joined."""
    names: dict[str, Any] = {"__name__": "realtime_page"}
    arena_code, duel_code, fire_method = python_blocks("realtime.md")
    example = f"{arena_code}\n{duel_code}\n{indent(dedent(fire_method), '    ')}"
    exec(compile(example, "realtime.md", "exec", dont_inherit=True), names)
    world = TestWorld([names["plugin"]])
    ann, bob = world.login("ann"), world.login("bob")
    arena = ann.join("arena")
    assert bob.join("arena") == arena
    return world, ann, bob, arena


def room_fields(world: TestWorld) -> dict[str, Any]:
    (room,) = world.all("arena")
    return world.fields(room)


def test_pawns_move_at_a_limited_speed_and_score() -> None:
    world, ann, bob, arena = start_arena()
    world.advance(0.1)
    commits = len(world.steps)
    ann.input("arena.steer", room=arena, dx=1000, dy=0)
    world.advance(1)
    assert bob.shared(arena)["pawns"]["ann"] == {"x": pytest.approx(20, abs=1.5), "y": 0}
    assert "inputs" not in bob.shared(arena)
    assert len(world.steps) - commits <= 3, "only snapshots"
    world.advance(0.5)
    assert bob.shared(arena)["scores"] == {"ann": 1, "bob": 0}
    world.check()


def test_a_fast_method_reports_bad_arguments() -> None:
    _, ann, _, arena = start_arena()
    assert ann.call("arena.steer", room=arena, dx="left", dy=0)["error"] == "bad_argument"


def test_a_player_receives_only_the_pawns_in_view() -> None:
    world, ann, bob, arena = start_arena()
    for seconds, direction, visible in ((3, -1, set()), (1, 1, {"ann", "bob"})):
        for _ in range(20 * seconds):
            ann.input("arena.steer", room=arena, dx=0, dy=direction)
            world.advance(0.05)
        assert set(ann.shared(arena)["pawns"]) == visible | {"ann"}
        assert set(bob.shared(arena)["pawns"]) == visible | {"bob"}
    world.check()


@pytest.mark.slow
def test_a_disconnected_player_stops_and_is_removed_when_the_session_expires() -> None:
    world, ann, bob, arena = start_arena()
    ann.input("arena.steer", room=arena, dx=0, dy=1)
    world.advance(1)
    world.drop(ann)
    stopped = dict(room_fields(world)["pawns"]["ann"])
    world.advance(10)
    assert bob.shared(arena)["pawns"]["ann"] == stopped
    world.advance(120)
    assert set(bob.shared(arena)["pawns"]) == set(bob.shared(arena)["scores"]) == {"bob"}
    world.check()


def test_an_entry_created_in_on_join_survives_an_immediate_failover() -> None:
    world, _, _, arena = start_arena()
    eve: Any = world.login("eve")
    world.crash_after("arena.on_join", gateway=True)
    assert eve.join(arena) == arena
    assert world.crashed is not None
    assert set(room_fields(world)["pawns"]) == set(eve.shared(arena)["pawns"]) == {"ann", "bob", "eve"}
    world.check()


def test_a_failover_keeps_a_score_together_with_the_position_that_earned_it() -> None:
    world, ann, _, arena = start_arena()
    ann.input("arena.steer", room=arena, dx=0, dy=1)
    world.advance(2)
    before = room_fields(world)["pawns"]["ann"]["y"]
    (room,) = world.all("arena")
    world.put(room, flag={"x": 0.0, "y": before})
    world.crash_after("arena.tick")  # the commit in which Ann scores
    world.advance(0.05)
    assert world.crashed is not None
    after = room_fields(world)
    assert after["scores"]["ann"] == 1 and after["pawns"]["ann"]["y"] > before
    world.check()


def test_a_shot_hits_where_the_player_saw_the_ship() -> None:
    world, ann, bob, _ = start_arena()
    duel = ann.join("duel")
    bob.join("duel")
    seen = []
    for _ in range(15):
        bob.input("duel.move", room=duel, dx=1)
        world.advance(1 / 30)
        seen.append((world.now, ann.shared(duel)["ships"]["bob"]))
    time, ship = seen[-8]
    ann.input("duel.fire", room=duel, x=ship["x"], y=ship["y"])
    ann.input("duel.fire", room=duel, x=ship["x"], y=ship["y"], render_time=time)
    world.advance(0.1)
    assert ann.shared(duel)["ships"]["bob"]["hp"] == 2
    world.check()
