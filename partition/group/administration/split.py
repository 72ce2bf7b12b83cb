"""Divides a group while it serves, and follows when another one was divided.

A cluster begins with the groups of its settings. A group that is divided keeps its lower partitions; the
others become a new group, with the next number. So the list of groups only grows at its end. Each group
stores the list that it knows, which is always right about its own partitions.

Calls between groups stay exactly once and in order:

* A group is divided in one log entry, while no call from it is on its way. The new group begins without
  parcels and cursors.
* A divided group accepts no parcels from a group that does not know it yet. That one learns it when its next
  stream begins, together with the last parcel that has had its effect. In one entry it takes back all later
  ones, and sends them to the groups that have their receivers now.
"""

from __future__ import annotations

from collections.abc import Sequence

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, local_of, object_id
from connserver.storage.kept_calls import CURSOR, OUTBOX
from partition.group.core import Core
from partition.group.faults.suspects import SUSPECT, inherited
from partition.group.messaging.receivers import reroute
from partition.group.rooms.downtime import Downtime
from partition.group.scheduling.sweeps import Sweeps
from partition.objects.groups import GROUPS, GROUPS_LOCAL, NEXT, NEXT_LOCAL


class Splitter:
    """The groups that this one knows; see the module."""

    def __init__(self, core: Core, sweeps: Sweeps, downtime: Downtime) -> None:
        self._group = core.number
        self._objects = core.objects
        self._router = core.router
        self._outbox = core.outbox
        self._rounds = core.rounds
        self._sweeps = sweeps
        self._downtime = downtime
        self._first = core.first_partition
        self._oid = object_id(self._first, GROUPS_LOCAL)
        self.known: list[int] = []
        """What other processes are told: the first partition of each group; empty until one was divided."""

    def load(self) -> None:
        """Continue after a failover."""
        stored = self._objects.read(self._oid, GROUPS)
        self.known = stored["firsts"] if stored is not None else []

    def _use(self, groups: Groups) -> None:
        self._router.groups = groups
        self.known = [*groups.firsts]
        self._objects.write(self._oid, GROUPS, {"firsts": self.known})

    # --- this group ---

    def is_done(self, groups: Groups) -> bool:
        """Whether the groups are already these, or were divided further since then."""
        return tuple(self.known[: len(groups)]) == groups.firsts

    def split(self, groups: Groups) -> None:
        """Give some partitions to a new group, in this turn; ValueError if that is impossible now.

        `groups`: those that the cluster has then; the last one is the new one. Afterwards this group must not
        execute anything, until both are loaded from what `Store.keep` leaves.
        """
        *before, at = groups.firsts
        first, last = Groups(tuple(before)).partitions(self._group)
        if not first < at <= last:
            raise ValueError(
                f"group {self._group} has partitions {first} to {last}, so none can begin at {at}"
            )
        if not self._outbox.all_confirmed:
            raise ValueError(f"calls from group {self._group} are on their way")
        self._rounds.enter(2)  # a cluster with one group was in none; see `partition.archive.sql`
        self._use(groups)
        self._downtime.record_time()
        fixed = self._objects.fixed(first)
        for image in fixed:
            if image.kind not in (OUTBOX, CURSOR, NEXT, SUSPECT):
                self._objects.place(
                    Image(object_id(at, local_of(image.oid)), image.kind, image.schema, image.data)
                )
        for suspect in inherited((image for image in fixed if image.kind == SUSPECT), at):
            self._objects.place(suspect)
        self._sweeps.hand_over(at)

    def reserve(self, groups: Groups) -> None:
        """Group 0 decides which group is made next, so that no two get the same number. ValueError if it is
        another one."""
        if self._group:
            raise ValueError("group 0 keeps the list of groups")
        stored = self._objects.read(object_id(0, NEXT_LOCAL), NEXT)
        known = tuple(stored["firsts"]) if stored is not None else groups.firsts[:-1]
        if groups.firsts not in (known, (*known, groups.firsts[-1])):
            at = known[-1]
            raise ValueError(f"another division, at partition {at}, is not finished: repeat that one first")
        self._rounds.enter(2)  # workers of the new group follow the archive by rounds
        self._objects.write(object_id(0, NEXT_LOCAL), NEXT, {"firsts": [*groups.firsts]})

    # --- other groups ---

    def refuses(self, count: int) -> bool:
        """Whether a group that knows only so many may send something here that this one does not have any
        more."""
        return bool(self.known) and count < self._router.groups.needed_for(self._group)

    def learn(self, target: int, cursor: int, firsts: Sequence[int]) -> bool:
        """A stream to the group `target` begins, which knows these groups. `cursor`: the last parcel that has
        had its effect there.

        Returns whether the later ones were taken back, so that their numbers are used again.
        """
        is_split = False
        while len(self._router.groups) < len(firsts):
            following = Groups(tuple(firsts[: len(self._router.groups) + 1]))
            divided = self._router.groups.of(object_id(following.firsts[-1], 0))
            if divided == target:
                is_split = True
            elif not self._outbox.is_confirmed(divided):
                break  # a stream to that one must begin first
            self._use(following)
        if is_split:
            for body in self._outbox.recall(target, cursor):
                for group, part in reroute(body, self._router.groups, target):
                    self._outbox.send(group, part)
        return is_split

    def check_invariants(self) -> None:
        """The groups are stored, and this one begins where it did."""
        stored = self._objects.read(self._oid, GROUPS)
        assert self.known == (stored["firsts"] if stored is not None else [])
        assert not self.known or tuple(self.known) == self._router.groups.firsts
        assert self._router.groups.firsts[self._group] == self._first
