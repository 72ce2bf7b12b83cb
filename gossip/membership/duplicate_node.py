"""Finds out whether another process has the name of this node, from what the other nodes say about it. Pure.

A node is the process that the others hear at its address in their cluster.toml; of several, the one with the
highest incarnation. No process takes the name from one that lives.

    An earlier process of this node, or one on a machine that this one replaces, is only remembered: the
    number of its heartbeats does not rise. Then this process raises its incarnation above it.
    If the number rises, that process is alive, and it is the node unless an accepted node hears this one.
"""

from __future__ import annotations

from math import inf

from connserver.cluster.messages import Sighting


class Namesake:
    """`own`: the `process_id` of this process. `proof_s`: numbers that rise for so long prove that their
    sender lives, because what it sent before its end arrives sooner. `silent_s`: the silence after which it
    is gone. Times in seconds."""

    def __init__(self, own: str, *, proof_s: float, silent_s: float) -> None:
        self.own = own
        self.process = ""
        """The other process that was reported last, or ""."""
        self._proof_s, self._silent_s = proof_s, silent_s
        self._newest = (0, 0)
        self._first_at = self._risen_at = self._named_at = -inf

    def reported(self, sighting: Sighting, now: float, *, accepted: bool) -> None:
        """Another node, which this one has accepted or not, knows this process as the node of this name."""
        if sighting.process == self.own:
            if accepted:
                self._named_at = now
            return
        newest = sighting.incarnation, sighting.number
        if sighting.process != self.process:
            self.process, self._newest = sighting.process, newest
            self._first_at, self._risen_at = now, -inf
        elif newest > self._newest:
            if self.is_silent(now):
                self._first_at = now  # another node may have said late what it had heard before the end
            self._newest, self._risen_at = newest, now

    def is_silent(self, now: float) -> bool:
        """Whether the other process, which was just reported, has sent nothing for long enough."""
        return now - max(self._first_at, self._risen_at) >= self._proof_s

    def has_name(self, now: float) -> bool:
        """Whether the other process is the node of this name, and not this one."""
        is_alive = self._risen_at - self._first_at >= self._proof_s and now - self._risen_at < self._silent_s
        return is_alive and now - self._named_at >= self._silent_s
