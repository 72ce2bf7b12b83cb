"""Rooms with an `every`: when the worker wakes, and calls that wait for it."""

from __future__ import annotations

from math import inf
from pathlib import Path
from typing import Any

import pytest

from connserver import Context, Member, Plugin, RoomObject, every, method, shared
from connserver.cluster.messages import RequestKind
from partition.features.sync.updates import Updates
from tests.support.primary import PrimaryHarness

game = Plugin("game", version="1")


@game.room("race")
class Race(RoomObject):
    cars: dict[str, int] = shared({}, fast=True)
    laps: int = 0

    @method("race.steer", fast=True)
    def steer(self, ctx: Context, member: Member, to: int) -> None:
        self.cars[member.key] = to

    @method("race.where")
    def where(self, ctx: Context, member: Member) -> dict[str, int]:
        return {"at": self.cars[member.key]}

    @every(hz=20)
    def tick(self, ctx: Context) -> None:
        pass


@game.room("canvas", send_hz=60)
class Canvas(RoomObject):
    pens: dict[str, int] = shared({}, fast=True)

    @method("canvas.draw", fast=True)
    def draw(self, ctx: Context, member: Member, at: int) -> None:
        self.pens[member.key] = at


@pytest.fixture
def race(tmp_path: Path) -> PrimaryHarness:
    made = PrimaryHarness(tmp_path, plugin=game)
    made.open()
    made.login()
    made.call("room.join", room="race", id=1)
    made.commit()
    made.loop.run(0.5)
    made.commit()
    made.replies()
    return made


def cars(race: PrimaryHarness) -> dict[str, int]:
    return race.group.store.live(race.group.rooms.get("race").object).__dict__["cars"]


def test_fast_calls_are_answered_at_once_and_run_with_the_next_tick(race: PrimaryHarness) -> None:
    barriers = len(race.log.barriers)
    asked = [race.call("race.steer", room="race", to=at, id=at) for at in (2, 3, 4)]
    assert race.replies() == [(one, 0) for one in asked]
    runs = race.group.dispatcher.runs
    race.loop.run(0.05)
    assert race.group.dispatcher.runs == runs + 1 and list(cars(race).values()) == [4]
    assert len(race.log.barriers) == barriers, "these replies say nothing that could be outdated"


def test_another_call_is_executed_after_the_fast_ones_before_it(race: PrimaryHarness) -> None:
    first = race.call("race.steer", room="race", to=5, id=2)
    second = race.call("race.where", room="race", id=3)
    race.commit()
    assert race.replies() == [(first, 0), (second, 0)]


def test_fast_calls_that_wait_are_executed_before_a_handoff(race: PrimaryHarness) -> None:
    asked = race.call("race.steer", room="race", to=5, id=2)
    race.worker.drain()
    race.loop.run()
    race.commit()
    assert race.worker.draining and race.replies() == [(asked, 0)]
    assert list(cars(race).values()) == [5]


def test_ticks_are_due_at_multiples_of_their_period(race: PrimaryHarness) -> None:
    race.loop.now += 0.137  # a stall
    race.loop.run(0.2)
    periods = race.group.dispatcher.schedule.next_room_tick("race") / 0.05
    assert periods == pytest.approx(round(periods), abs=1e-3)


def test_a_worker_wakes_as_often_as_its_rooms(race: PrimaryHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    ticks: list[float] = []
    run = race.group.tick
    monkeypatch.setattr(race.group, "tick", lambda now: (ticks.append(now), run(now)))
    begin = race.loop.now
    for at in range(100):
        race.call("race.steer", room="race", to=at, id=at + 2)
        race.loop.run(0.01)
    assert len(ticks) == pytest.approx(20 * (race.loop.now - begin), abs=1)


def test_a_worker_does_not_spin_while_its_ticks_have_to_wait(
    race: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    wakes: list[float] = []

    def step() -> None:
        wakes.append(race.loop.now)
        assert len(wakes) < 100

    monkeypatch.setattr(race.worker._intake, "step", step)
    race.worker.drain()
    race.loop.run(1.0)
    assert wakes and race.worker.draining


def test_a_room_without_a_tick_reaches_its_send_rate(
    race: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    race.call("room.join", room="canvas", id=2)
    race.commit()
    rooms: list[str] = []
    monkeypatch.setattr(Updates, "send", lambda self, room, *rest: rooms.append(room.name))
    begin = race.loop.now
    for at in range(250):
        race.call("canvas.draw", room="canvas", at=at, id=at + 3)
        race.loop.run(0.004)
    assert rooms.count("canvas") == pytest.approx(60 * (race.loop.now - begin), abs=3)


def test_the_slices_of_one_round_of_ticks_are_sent_together(
    race: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    slices: list[None] = []
    sent_after: list[int] = []
    end_turn = race.group.end_turn
    monkeypatch.setattr(race.group, "tick", lambda now: slices.append(None))
    monkeypatch.setattr(race.group.scheduler.ticks, "next_due", lambda: 0.0 if len(slices) < 3 else inf)
    monkeypatch.setattr(race.group, "end_turn", lambda: (sent_after.append(len(slices)), end_turn())[1])
    race.loop.run(0.1)
    assert sent_after == [3]


@pytest.mark.parametrize(
    ("kind", "body", "is_urgent"),
    [
        (RequestKind.INPUT, ["race", 1, "race.steer", {"to": 1}], False),
        (RequestKind.INPUT, ["race", 0, "race.steer", {"to": 1}], True),
        (RequestKind.INPUT, ["race", 1, "race.steer", {}], True),
        (RequestKind.CALL, {"msg": "ping"}, True),
    ],
    ids=["queued input", "converted call", "rejected input", "call"],
)
def test_only_what_has_an_answer_ends_a_batch_of_ticks(
    race: PrimaryHarness, monkeypatch: pytest.MonkeyPatch, kind: RequestKind, body: Any, is_urgent: bool
) -> None:
    slices: list[None] = []
    sent_after: list[int] = []
    end_turn = race.group.end_turn

    def tick(now: float) -> None:
        slices.append(None)
        if len(slices) == 1:
            race.loop.call_soon(lambda: race.send(kind, body))

    monkeypatch.setattr(race.group, "tick", tick)
    monkeypatch.setattr(race.group.scheduler.ticks, "next_due", lambda: 0.0 if len(slices) < 4 else inf)
    monkeypatch.setattr(race.group, "end_turn", lambda: (sent_after.append(len(slices)), end_turn())[1])
    race.loop.run(0.1)
    assert (sent_after[0] < 4) == is_urgent
