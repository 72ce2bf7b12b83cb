"""Interpolation: even speed despite network jitter, and instant jumps for teleports."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from random import Random
from typing import Any
from unittest.mock import patch

import pytest

from connserver.client.clock import Clock
from connserver.client.shares import Shares
from connserver.protocol.model import Message

SPEED = 10.0
FRAME_S = 1 / 60


def speeds(updates: list[tuple[float, float, float]], end: float, failover_at: float = -1) -> list[float]:
    """What a page sees between two frames, from second 2 on. `updates`: (arrives at, sent at, x)."""
    shares: Shares = Shares()
    places, now = [], 0.0
    with patch("connserver.client.shares.time") as clock:
        while now < end:
            while updates and updates[0][0] <= now:
                clock.monotonic.return_value, sent, x = updates.pop(0)
                pawn: Any = {"x": x, "heading": sent * 900}
                gone: Any = [["pawns"]] if sent == failover_at else []  # a new primary replaces whole fields
                shares._change({"t": 1e9 + sent, "gone": gone, "set": {"pawns": {"ann": pawn}}})
            clock.monotonic.return_value = now
            drawn = shares.smooth("pawns", {"heading": 360}).get("ann")
            if now > 2 and isinstance(drawn, dict):
                places.append(drawn["x"])
            now += FRAME_S
    return [(after - before) / FRAME_S for before, after in pairwise(places)]


def test_the_speed_is_even_despite_jitter() -> None:
    random = Random(1)
    sent = [number / 20 for number in range(200)]
    found = speeds([(at + random.uniform(0.01, 0.04), at, at * SPEED) for at in sent], 9)
    assert min(found) > 0.95 * SPEED and max(found) < 1.05 * SPEED


def test_rendering_catches_up_gently_after_a_one_second_stall() -> None:
    sent = [number / 20 for number in range(240)]
    found = speeds([(4.02 if 3 < at < 4 else at + 0.02, at, at * SPEED) for at in sent], 11)
    assert min(found) >= -1e-6 and max(found) < 3 * SPEED


def test_values_from_before_a_failover_cause_no_jump() -> None:
    """The whole way back, 40, would be a speed of 2,400 in one frame."""
    sent = [number / 20 for number in range(200) if not 100 < number < 103]
    found = speeds([(at + 0.02, at, at * SPEED - (40 if at > 5 else 0)) for at in sent], 9, 103 / 20)
    assert min(found) > -15 * SPEED and max(found) < 3 * SPEED


def test_a_teleport_is_a_jump_within_one_frame() -> None:
    """The players go through portals at seconds 5 and 5.5, with and without jitter."""
    random = Random(1)
    sent = [number / 20 for number in range(200)]
    places = [at * SPEED + (500 if 5 < at < 5.5 else 0) for at in sent]
    found = speeds([(at + random.uniform(0.01, 0.04), at, x) for at, x in zip(sent, places, strict=True)], 9)
    there, back = sorted(found, key=abs)[-2:]
    assert abs(there) > 490 / FRAME_S and abs(back) > 490 / FRAME_S and there * back < 0
    assert all(0 <= speed < 2 * SPEED for speed in found if speed not in (there, back))


def test_walking_after_turning_on_the_spot_is_not_taken_for_a_teleport() -> None:
    sent = [number / 20 for number in range(300)]
    found = speeds([(at + 0.02, at, (at if at < 2 else max(at - 10, 0) + 2) * SPEED) for at in sent], 14)
    assert min(found) >= -1e-6 and max(found) < 1.5 * SPEED


def test_an_entry_that_moves_after_a_rest_moves_at_once() -> None:
    shares: Shares = Shares()
    with patch("connserver.client.shares.time") as clock:
        for at, x in [(0.0, 0.0), (0.05, 1.0), (0.1, 2.0), (9.0, 3.0)]:
            clock.monotonic.return_value = at
            shares._change({"t": 1e9 + at, "set": {"pawns": {"ann": x}}})
            drawn = shares.smooth("pawns")
        assert drawn == {"ann": 2.0}
        clock.monotonic.return_value = 9.09
        assert 2.2 < shares.smooth("pawns")["ann"] < 3


def watch(field: str, messages: Callable[[int], list[Message]]) -> list[tuple[float, float]]:
    """(render time, drawn value) of the entry `a` from second 4 to 8, with `messages` for each 20 Hz tick."""
    shares: Shares = Shares()
    random, frames = Random(1), []
    arrivals = [(tick / 20 + random.uniform(0.01, 0.03), tick) for tick in range(1, 170)]
    with patch("connserver.client.shares.time") as clock:
        for frame in range(8 * 60):
            while arrivals[0][0] <= frame * FRAME_S:
                clock.monotonic.return_value, tick = arrivals.pop(0)
                for message in messages(tick):
                    shares._change({"t": 1000 + tick / 20, **message}, is_volatile="volatile" in message)
            clock.monotonic.return_value = frame * FRAME_S
            drawn = shares.smooth(field).get("a", 0.0)
            frames.append((shares._timeline.read(frame * FRAME_S) - 1000, drawn))
    return frames[4 * 60 :]


def speeds_in(frames: list[tuple[float, float]]) -> list[float]:
    return [(after - before) / FRAME_S for (_, before), (_, after) in pairwise(frames)]


@pytest.mark.parametrize("period", [2, 4])
@pytest.mark.parametrize("is_volatile", [False, True])
def test_a_field_that_changes_less_often_than_its_room_moves_evenly(period: int, is_volatile: bool) -> None:
    def messages(tick: int) -> list[Message]:
        players: Message = {"players": {"a": tick}}
        monsters: Message = {} if tick % period else {"monsters": {"a": tick / 20 * SPEED}}
        if is_volatile and monsters:
            return [{"set": players}, {"set": monsters, "volatile": True}]
        return [{"set": players | monsters}]

    assert speeds_in(watch("monsters", messages)) == pytest.approx([SPEED] * 239, rel=0.05)


def test_an_entry_that_rests_and_moves_in_turn_stays_on_the_render_time() -> None:
    def position(tick: float) -> float:
        return tick // 10 * 3 + min(tick % 10, 3)

    frames = watch("players", lambda tick: [{"set": {"players": {"a": position(tick)}, "age": tick}}])
    for render_time, drawn in frames:
        assert drawn == pytest.approx(position(render_time * 20), abs=0.01)


def test_a_slow_field_that_becomes_fast_is_soon_back_on_the_render_time() -> None:
    frames = watch(
        "players", lambda tick: [{} if tick < 100 and tick % 10 else {"set": {"players": {"a": tick}}}]
    )
    for render_time, drawn in frames:
        assert render_time < 5.6 or drawn == pytest.approx(render_time * 20, abs=0.01)


@pytest.mark.parametrize(("rollback", "slowest"), [(0.0, 0.95), (0.5, -2.0)])
def test_replaced_fields_glide_after_a_failover_and_move_on_after_a_reload(
    rollback: float, slowest: float
) -> None:
    def messages(tick: int) -> list[Message]:
        x = (tick / 20 - (rollback if tick >= 120 else 0)) * SPEED
        return [{"set": {"players": {"a": x}}, "gone": [["players"]] if tick == 120 else []}]

    assert min(speeds_in(watch("players", messages))) > slowest * SPEED


def test_the_round_trip_time_recovers_soon_after_a_busy_start() -> None:
    clock, polls = Clock(), 0
    for frame in range(120 * 60):
        now = frame * FRAME_S
        if clock.poll(now):
            polls += 1
            clock.sample(now - (0.4 if now < 2 else 0.05), 1000 + now, now)
        assert now < 5 or clock.rtt == pytest.approx(0.05)
    assert polls < 25


def test_a_whole_state_removes_the_fields_that_it_lacks() -> None:
    shares: Shares = Shares()
    shares._change({"all": True, "set": {"pawns": {"a": 1}, "rocks": {"b": 2}}})
    rocks = shares.shared["rocks"]
    shares._change({"all": True, "set": {"snails": {"a": 1}, "rocks": {}}})
    assert shares.shared == {"snails": {"a": 1}, "rocks": {}}
    shares._change({"all": True, "set": {}})
    assert shares.shared["rocks"] is rocks
