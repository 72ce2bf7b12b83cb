"""The Attach messages with which a worker asks its node's replica for log entries.

Attempts are numbered, so that the replica recognizes a retry and the worker ignores entries sent for an
earlier attempt. They are also rate-limited, so that a new attempt does not discard entries that are in
flight. No I/O; times are in monotonic seconds.
"""

from __future__ import annotations

from connserver.cluster.messages import NO_STATE, Attach

MIN_ATTACH_INTERVAL_S = 0.25
"""Minimum time between two attempts."""


class Attachment:
    """The current attempt: when it started, and to which boot of the gossip process it was sent."""

    def __init__(self, group: int, pid: int, endpoint: str) -> None:
        self._group = group
        self._pid = pid
        self._endpoint = endpoint
        self._attempt = 0
        self._state = (0, NO_STATE, 0)
        self._began = float("-inf")
        self._gossip = 0

    def hello(self) -> Attach:
        """Return the message for a worker that has no state, or whose gossip process is silent."""
        return Attach(
            group=self._group,
            pid=self._pid,
            endpoint=self._endpoint,
            attempt=0,
            era=0,
            applied=NO_STATE,
            after=0,
        )

    def begin(self, era: int, applied: int, after: int, gossip: int, now: float) -> Attach:
        """Start a new attempt with the state as of op `applied`, asking for the entries after `after`."""
        if not 0 <= after <= applied:
            raise ValueError(f"cannot continue after {after}: the state has only the entries up to {applied}")
        self._attempt += 1
        self._state = (era, applied, after)
        self._gossip = gossip
        self._began = now
        return self.current()

    def current(self) -> Attach:
        """Return the message of the current attempt, for resending."""
        era, applied, after = self._state
        return Attach(
            group=self._group,
            pid=self._pid,
            endpoint=self._endpoint,
            attempt=self._attempt,
            era=era,
            applied=applied,
            after=after,
        )

    def may_retry(self, now: float) -> bool:
        """Whether MIN_ATTACH_INTERVAL_S has passed since the current attempt started."""
        return now - self._began >= MIN_ATTACH_INTERVAL_S

    def is_lost(self, gossip: int, now: float) -> bool:
        """Whether the replica of this gossip boot cannot have received the current attempt."""
        return gossip != self._gossip or now - self._began >= 2 * MIN_ATTACH_INTERVAL_S
