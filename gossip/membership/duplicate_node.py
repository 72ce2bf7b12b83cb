"""Detects another process that claims this node's name, from what the other nodes report. No I/O.

A node is the process that the others hear at its address in their cluster.toml or, if there are several, the
one with the highest incarnation. No process takes the name from one that is alive:

* If the other process's heartbeat number has stopped, it is an earlier run or a machine that has been
  replaced, and this process takes over with a higher incarnation.
* If the number keeps rising, the other process is alive and keeps the name, unless an accepted peer is
  receiving this one's heartbeats.
"""

from __future__ import annotations

from math import inf

from connserver.cluster.messages import Sighting


class DuplicateNodeDetector:
    """Watches the heartbeat numbers that are reported for another process with this node's name.

    `own` is this process's `process_id`. Numbers that keep rising for `proof_s` prove that their sender is
    alive, because messages sent before an exit arrive sooner. After `silent_s` without progress the process
    is gone.
    """

    def __init__(self, own: str, *, proof_s: float, silent_s: float) -> None:
        self.own = own
        self.process = ""
        """The other process that was reported last, or ""."""
        self._proof_s, self._silent_s = proof_s, silent_s
        self._newest = (0, 0)
        self._first_at = self._advanced_at = self._named_at = -inf

    def reported(self, sighting: Sighting, now: float, *, accepted: bool) -> None:
        """Record which process a peer, `accepted` or not, knows by this node's name."""
        if sighting.process == self.own:
            if accepted:
                self._named_at = now
            return
        newest = sighting.incarnation, sighting.number
        if sighting.process != self.process:
            self.process, self._newest = sighting.process, newest
            self._first_at, self._advanced_at = now, -inf
        elif newest > self._newest:
            if self.is_silent(now):
                self._first_at = now  # may be a late report of a heartbeat sent before the exit
            self._newest, self._advanced_at = newest, now

    def is_silent(self, now: float) -> bool:
        """Whether the other process has made no progress for long enough to be superseded."""
        return now - max(self._first_at, self._advanced_at) >= self._proof_s

    def has_name(self, now: float) -> bool:
        """Whether the other process, rather than this one, holds the node's name."""
        is_alive = (
            self._advanced_at - self._first_at >= self._proof_s and now - self._advanced_at < self._silent_s
        )
        return is_alive and now - self._named_at >= self._silent_s
