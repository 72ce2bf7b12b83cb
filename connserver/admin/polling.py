"""Waiting in admin operations. Only `attempts` loops and sleeps, on a clock that tests can replace."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final, NamedTuple, Protocol

POLL_INTERVAL_S: Final = 0.02
"""Short, because a handoff takes only tens of milliseconds and its duration is reported."""
REPORT_DELAY_S: Final = 3.0


class Clock(Protocol):
    """The `time` module, or a test's virtual clock."""

    def monotonic(self) -> float:
        """Return the time in seconds."""

    def sleep(self, seconds: float, /) -> None:
        """Let this time pass."""


def attempts(clock: Clock, timeout_s: float = inf, every_s: float = POLL_INTERVAL_S) -> Iterator[float]:
    """Yield the seconds that are left: at once, and then after each pause, until an attempt ends too late."""
    deadline = clock.monotonic() + timeout_s
    yield timeout_s
    while (left_s := deadline - clock.monotonic()) > 0:
        clock.sleep(min(every_s, left_s))
        yield max(0.0, deadline - clock.monotonic())


def until[T](
    clock: Clock, poll: Callable[[], T | None], timeout_s: float, every_s: float = POLL_INTERVAL_S
) -> T | None:
    """Call `poll` until it returns a truthy value, and return that value. Return None after `timeout_s`."""
    return next(filter(None, (poll() for _ in attempts(clock, timeout_s, every_s))), None)


def retry[T](
    clock: Clock,
    call: Callable[[], T],
    errors: tuple[type[Exception], ...],
    timeout_s: float,
    every_s: float = POLL_INTERVAL_S,
) -> T:
    """Repeat `call` while it raises one of `errors`. Raise the last one after `timeout_s`."""
    for _ in attempts(clock, timeout_s, every_s):
        try:
            return call()
        except errors as error:
            last_error = error
    raise last_error


class Waiting(NamedTuple):
    """An observation of an unfinished operation. It stalls while `reason` and `progress` stay equal."""

    reason: str = ""
    stall_timeout_s: float = inf
    progress: object = None


def follow(
    clock: Clock,
    observations: Iterable[Waiting],
    every_s: float,
    *,
    timeout_s: float = inf,
    report: Callable[[str], None] | None = None,
) -> Waiting | None:
    """Take observations until they end, and return None. After a stall or a timeout, return the last one.

    A reason that lasts for REPORT_DELAY_S is reported once.
    """
    pending = iter(observations)
    previous = None
    stalled_since = 0.0
    is_reported = False
    for _ in attempts(clock, timeout_s, every_s):
        if (waiting := next(pending, None)) is None:
            return None
        if waiting != previous:
            previous = waiting
            stalled_since = clock.monotonic()
            is_reported = False
        stalled_s = clock.monotonic() - stalled_since
        if stalled_s >= waiting.stall_timeout_s:
            break
        is_due = stalled_s >= REPORT_DELAY_S and not is_reported
        if report and waiting.reason and is_due:
            report(waiting.reason)
            is_reported = True
    return previous
