"""Limits each sender's requests whose outbox messages another group has yet to execute. No I/O.

Messages between groups run in order, so their target cannot let users take turns, and their source does not
know what they cost. The source therefore applies flow control: a sender's window is about what the target has
confirmed for that sender within TARGET_DELAY_S. Cheap calls open it quickly; expensive ones keep it small.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Hashable
from math import exp
from typing import Final

from msgspec import Struct

from partition.kernel.outbox import Outbox

MIN_WINDOW: Final = 4
TARGET_DELAY_S: Final = 0.01
SWEEP_INTERVAL_S: Final = 1.0


class _Window(Struct, gc=False):
    sender: Hashable
    minimum: int
    in_flight: int = 0
    confirmed: float = 0.0
    """A count that decays with TARGET_DELAY_S, as of `confirmed_at`."""
    confirmed_at: float = 0.0


class SendWindows:
    """One window for each sender and target group. Times are monotonic seconds."""

    def __init__(self, outbox: Outbox) -> None:
        self.full: dict[Hashable, set[int]] = {}
        """The senders who must wait, and for which groups."""
        self.in_flight: defaultdict[int, deque[tuple[int, _Window]]] = defaultdict(deque)
        """By target group, the number of each request's last message."""
        self._outbox = outbox
        self._windows: dict[tuple[Hashable, int], _Window] = {}
        self._swept_at = 0.0

    def add(self, sender: Hashable, target: int, number: int, minimum: int = MIN_WINDOW) -> None:
        """Count a request whose last message to `target` has this number."""
        window = self._windows.get((sender, target))
        if window is None:
            window = self._windows[sender, target] = _Window(sender, minimum)
        self.in_flight[target].append((number, window))
        window.in_flight += 1
        if window.in_flight >= window.minimum + int(window.confirmed):
            self.full.setdefault(sender, set()).add(target)

    def update(self, now: float) -> list[Hashable]:
        """Count the confirmations, and return the senders who can continue."""
        reopened = []
        for target, requests in list(self.in_flight.items()):
            # An outage of one group must not block a user's requests to all others.
            pending = range(0) if self._outbox.is_unreachable(target) else self._outbox.pending(target)
            while requests and requests[0][0] not in pending:
                _, window = requests.popleft()
                window.in_flight -= 1
                window.confirmed = window.confirmed * exp((window.confirmed_at - now) / TARGET_DELAY_S) + 1
                window.confirmed_at = now
                targets = self.full.get(window.sender)
                if targets and window.in_flight < window.minimum + int(window.confirmed):
                    targets.discard(target)
                    if not targets:
                        del self.full[window.sender]
                        reopened.append(window.sender)
            if not requests:
                del self.in_flight[target]
        if now - self._swept_at >= SWEEP_INTERVAL_S:
            self._windows = {
                key: window
                for key, window in self._windows.items()
                if window.in_flight or now - window.confirmed_at < TARGET_DELAY_S
            }
            self._swept_at = now
        return reopened
