"""Leader leases: when each bundle was sent, which ones a peer has answered, and how long an answer counts.

Rule 12 in `gossip.consensus` gives the safety argument. A node has one `Beats`, and each replica has a
`LeasePromise`. Send times come from the boot clock, which keeps running while the machine is suspended.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import NO_GRANT, Grant

LEASE_S = 0.08
"""How long a primary relies on an acknowledgement, counted from when it sent the acknowledged bundle. This is
not a setting, so that no node can rely on a longer period than another has promised."""
PROMISE_S = LEASE_S * 1.05
"""The duration of a promise. The margin allows for 5 % of clock drift."""
STEP_S = LEASE_S / 16
"""Bundles sent within this interval share a beat number, and the send time of the first one counts."""
GENERATION_SHIFT = 40
"""The high bits of a beat number hold the generation, so that an answer to an earlier process cannot extend a
lease."""


class Lease(NamedTuple):
    """Until when (on the boot clock) the worker with this grant may answer reads without a barrier."""

    grant: Grant
    until: float


NO_LEASE = Lease(NO_GRANT, -inf)


class NodeLeases:
    """Tracks which leases of a node's workers must be written to shared memory."""

    def __init__(self) -> None:
        self._noted: dict[GroupId, Lease] = {}
        self._changed: dict[GroupId, Lease] = {}

    def update(self, group: GroupId, lease: Lease) -> None:
        """Record a lease if its grant has changed or it lasts at least STEP_S longer."""
        noted = self._noted.get(group, NO_LEASE)
        if lease.grant != noted.grant or lease.until - noted.until >= STEP_S:
            self._noted[group] = self._changed[group] = lease

    def take(self) -> dict[GroupId, Lease]:
        """Return the leases that have changed since the last call."""
        changed, self._changed = self._changed, {}
        return changed


class Beats:
    """Numbers the bundles that a node publishes, and remembers the last number received from each peer."""

    def __init__(self) -> None:
        self.number = 0
        self._sent: dict[int, float] = {}
        self._heard: dict[str, int] = {}

    def send(self, generation: int, at: float) -> int:
        """Return the number for a bundle that is published at time `at` of the boot clock."""
        if self.number >> GENERATION_SHIFT == generation and at - self._sent.get(self.number, -inf) < STEP_S:
            return self.number
        self.number = max(self.number + 1, generation << GENERATION_SHIFT)
        while self._sent and at - next(iter(self._sent.values())) > LEASE_S:
            del self._sent[next(iter(self._sent))]  # an answer to it would come too late
        self._sent[self.number] = at
        return self.number

    def heard(self, peer: str, number: int) -> None:
        """Record that a peer's bundle with this number has arrived."""
        if number > self._heard.get(peer, 0):
            self._heard[peer] = number

    def answered(self, peer: str) -> int:
        """The last number received from a peer, to be echoed to it; 0 if there is none."""
        return self._heard.get(peer, 0)

    def sent_at(self, number: int) -> float:
        """When the bundle with this number was sent; minus infinity if that was too long ago."""
        return self._sent.get(number, -inf)


class LeasePromise:
    """A backup's promise not to help another primary reply to clients for PROMISE_S (rule 12).

    `view` is the latest view in which the replica has sent an acknowledgement. Promises from earlier views
    are tracked separately, because the primary of `view` cannot end them.
    """

    __slots__ = ("_earlier", "_over", "_until", "view")

    def __init__(self) -> None:
        self.view = self._over = -1
        self._until = self._earlier = -inf

    @property
    def until(self) -> float:
        """When the last promise expires."""
        return max(self._until, self._earlier)

    def only_view(self, now: float) -> int:
        """The view of all unexpired promises; -1 if it is unknown or there are several."""
        return self.view if self._earlier <= now else -1

    def promise(self, view: int, at: float) -> None:
        """Record that an acknowledgement was sent in `view` at time `at`."""
        if view > self.view:
            self._earlier, self._until, self.view = self.until, at + PROMISE_S, view
        elif view < self.view and view != self._over:
            self._earlier = max(self._earlier, at + PROMISE_S)
        elif view != self._over:
            self._until = max(self._until, at + PROMISE_S)

    def assume_after_restart(self, view: int, now: float) -> None:
        """Assume that promises were given just before a restart, the latest in `view` (-1 if unknown)."""
        self.view, self._until, self._earlier = view, now + PROMISE_S, now + PROMISE_S

    def end(self) -> None:
        """End the promise to the primary of `view`, which has left that view and given up its lease."""
        self._over, self._until = self.view, -inf
