"""Polling with a timeout, for operations that wait until the cluster has reached some state."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

POLL_INTERVAL_S: Final = 0.02
"""Short, because a handoff takes only tens of milliseconds and its duration is reported."""

T = TypeVar("T")


def until(poll: Callable[[], T | None], timeout_s: float, every_s: float | None = None) -> T | None:
    """Call `poll` until it returns a truthy value, and return that value. Return None after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while True:
        if result := poll():
            return result
        if time.monotonic() >= deadline:
            return None
        time.sleep(POLL_INTERVAL_S if every_s is None else every_s)
