"""Read leases: which bundles were sent when, which of them a peer has answered, and for how long that counts.

Rule 12 in `gossip.consensus` has the argument. `Beats` is the part of a node, `Bond` that of a replica.
Times of the sender are those of its boot clock, which does not stand still while a machine is suspended.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import NO_GRANT, Grant

LEASE_S = 0.08
"""How long a primary relies on an acknowledgement, from the time when it sent what was acknowledged. The same
for all nodes, so that a changed cluster.toml cannot make one rely on more than another keeps."""
BOUND_S = LEASE_S * 1.05
"""How long a promise lasts: clocks may differ in speed by a twentieth."""
STEP_S = LEASE_S / 16
"""Bundles sent within this time share a number; the time of the first counts."""
GENERATION_SHIFT = 40
"""Numbers begin with the generation, so that those of an earlier process are not taken for new ones."""


class Lease(NamedTuple):
    """Until when (on the boot clock) the worker with this grant may answer reads without a barrier."""

    grant: Grant
    until: float


NO_LEASE = Lease(NO_GRANT, -inf)


class NodeLeases:
    """The leases of a node's workers, as they are noted in shared memory."""

    def __init__(self) -> None:
        self._noted: dict[GroupId, Lease] = {}
        self._changed: dict[GroupId, Lease] = {}

    def update(self, group: GroupId, lease: Lease) -> None:
        """Note it if it is of another grant, or reaches noticeably further."""
        noted = self._noted.get(group, NO_LEASE)
        if lease.grant != noted.grant or lease.until - noted.until >= STEP_S:
            self._noted[group] = self._changed[group] = lease

    def take(self) -> dict[GroupId, Lease]:
        """Those that have changed since the last call."""
        changed, self._changed = self._changed, {}
        return changed


class Beats:
    """The numbers of the bundles that a node publishes, and the last ones that it received from its peers."""

    def __init__(self) -> None:
        self.number = 0
        self._sent: dict[int, float] = {}
        self._heard: dict[str, int] = {}

    def send(self, generation: int, at: float) -> int:
        """The number for a bundle that is published at this time of the boot clock."""
        if self.number >> GENERATION_SHIFT == generation and at - self._sent.get(self.number, -inf) < STEP_S:
            return self.number
        self.number = max(self.number + 1, generation << GENERATION_SHIFT)
        while self._sent and at - next(iter(self._sent.values())) > LEASE_S:
            del self._sent[next(iter(self._sent))]  # an answer to it would come too late
        self._sent[self.number] = at
        return self.number

    def heard(self, peer: str, number: int) -> None:
        """A bundle of a peer with this number has arrived."""
        if number > self._heard.get(peer, 0):
            self._heard[peer] = number

    def answered(self, peer: str) -> int:
        """The last number received from this peer, for the bundle that goes to it; 0 if there is none."""
        return self._heard.get(peer, 0)

    def sent_at(self, number: int) -> float:
        """When the bundle with this number was sent; minus infinity if that was too long ago."""
        return self._sent.get(number, -inf)


class Bond:
    """A replica's promises to primaries that no other worker of the group answers anything for a while.

    `view`: the latest view in which it has acknowledged something.
    """

    __slots__ = ("_earlier", "_over", "_until", "view")

    def __init__(self) -> None:
        self.view = self._over = -1
        self._until = self._earlier = -inf

    @property
    def until(self) -> float:
        """When all promises are over."""
        return max(self._until, self._earlier)

    def only_view(self, now: float) -> int:
        """The view of all promises that last; -1 if it is unknown, or if there are several."""
        return self.view if self._earlier <= now else -1

    def promise(self, view: int, at: float) -> None:
        """An acknowledgement in this view was sent at this time."""
        if view > self.view:
            self._earlier, self._until, self.view = self.until, at + BOUND_S, view
        elif view < self.view and view != self._over:
            self._earlier = max(self._earlier, at + BOUND_S)
        elif view != self._over:
            self._until = max(self._until, at + BOUND_S)

    def forgotten(self, view: int, now: float) -> None:
        """After a restart: promises may have been given just before, the latest in this view (-1: none)."""
        self.view, self._until, self._earlier = view, now + BOUND_S, now + BOUND_S

    def end(self) -> None:
        """The primary of `view` has left it itself."""
        self._over, self._until = self.view, -inf
