"""Coalesced timers on a simulated loop: actions run within their windows, with few wake-ups."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any, cast

from connserver.runtime.timers import ROUNDING_S, CoalescedTimers


class Loop:
    """A clock, and the timers that were set."""

    def __init__(self) -> None:
        self.now = 0.0
        self.timers: list[tuple[float, Callable[[], None]]] = []
        self.wakes = 0

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Callable[[], None]) -> Any:
        timer = (when - ROUNDING_S, callback)
        self.timers.append(timer)
        return type("Handle", (), {"cancel": lambda _: self.timers.remove(timer)})()

    def run(self, until: float) -> None:
        while self.timers and min(self.timers)[0] <= until:
            timer = min(self.timers)
            self.timers.remove(timer)
            self.now = timer[0]
            self.wakes += 1
            timer[1]()
        self.now = until


def test_actions_share_wake_ups_and_run_within_their_windows() -> None:
    loop = Loop()
    timers = CoalescedTimers(cast(Any, loop))
    ran: dict[str, list[float]] = {"exact": [0.0], "loose": [0.0]}

    def exact() -> None:
        ran["exact"].append(loop.now)
        timers.set(exact, loop.now + 3, loop.now + 3)

    def loose() -> None:
        ran["loose"].append(loop.now)
        timers.set(loose, loop.now + 4, loop.now + 7)

    timers.set(exact, 3, 3)
    timers.set(loose, 4, 7)
    loop.run(30)
    assert ran == {"exact": [*range(0, 31, 3)], "loose": [*range(0, 31, 6)]} and loop.wakes == 10
    timers.set(exact, inf, inf)
    loop.run(37)
    assert ran["loose"][-1] == 37 and loop.wakes == 11
    loop.now = 40.0
    timers.join()
    assert ran["loose"][-1] == 37
    loop.now = 41.5
    timers.join()
    assert ran["loose"][-1] == 41.5 and loop.wakes == 11
    timers.close()
    assert loop.timers == []


def test_an_action_with_an_inverted_window_runs_at_its_deadline_with_one_wake_up() -> None:
    loop = Loop()
    timers = CoalescedTimers(cast(Any, loop))
    ran: list[float] = []
    timers.set(lambda: ran.append(loop.now), 5, 2)
    loop.run(3)
    assert ran == [2] and loop.wakes == 1
