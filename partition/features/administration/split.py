"""Splits a running group, and adapts when another group has split.

A cluster starts with the groups in its settings. A group that splits keeps its lower partitions, and the rest
become a new group with the next number, so the list of groups only grows at its end. Each group stores the
list as it knows it, which is always correct about its own partitions.

Messages between groups stay exactly-once and ordered:

* A split is one log entry, made while the group has no message in flight. The new group starts without outbox
  messages or cursors.
* A group that has split rejects messages from a sender that does not know of the split. The sender learns of
  it when its next stream starts, together with the number of the last message that took effect. In one entry,
  it recalls all later messages and sends them to the groups that now own their receivers.
"""

from __future__ import annotations

from collections.abc import Sequence

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, local_of, object_id
from connserver.storage.outbox_state import CURSOR, OUTBOX
from partition.features.core import Core
from partition.features.rooms.downtime import Downtime
from partition.features.scheduling.sweeps import Sweeps
from partition.kernel.suspects import SUSPECT, inherited
from partition.messages.receivers import reroute
from partition.objects.groups import GROUPS, GROUPS_LOCAL, NEXT, NEXT_LOCAL


class Splitter:
    """Maintains this group's copy of the list of groups."""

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
        """The first partition of each group, as announced to other processes. Empty until the first split."""

    def load(self) -> None:
        """Load the stored list of groups."""
        stored = self._objects.read(self._oid, GROUPS)
        self.known = stored["firsts"] if stored is not None else []

    def _use(self, groups: Groups) -> None:
        self._router.groups = groups
        self.known = [*groups.firsts]
        self._objects.write(self._oid, GROUPS, {"firsts": self.known})

    # --- this group ---

    def is_done(self, groups: Groups) -> bool:
        """Whether the split that yields `groups` has already happened, possibly followed by others."""
        return tuple(self.known[: len(groups)]) == groups.firsts

    def split(self, groups: Groups) -> None:
        """Move partitions to a new group in this turn. Raises ValueError if that is not possible now.

        `groups` is the layout after the split, with the new group last. This group must not execute anything
        afterwards until both groups are reloaded from what `Store.keep` leaves.
        """
        *before, at = groups.firsts
        first, last = Groups(tuple(before)).partitions(self._group)
        if not first < at <= last:
            raise ValueError(
                f"group {self._group} has partitions {first} to {last}, so none can begin at {at}"
            )
        if not self._outbox.all_confirmed:
            raise ValueError(f"calls from group {self._group} are in flight")
        self._rounds.enter(2)  # A single-group cluster has no rounds; see `partition.archive.sql`.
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
        """Reserve the next group number. Raises ValueError if another split holds it.

        Only group 0 does this, so that two concurrent splits cannot get the same number.
        """
        if self._group:
            raise ValueError("group 0 keeps the list of groups")
        stored = self._objects.read(object_id(0, NEXT_LOCAL), NEXT)
        known = tuple(stored["firsts"]) if stored is not None else groups.firsts[:-1]
        is_repeated = groups.firsts == known
        follows_last_split = groups.firsts[:-1] == known
        if not is_repeated and not follows_last_split:
            at = known[-1]
            raise ValueError(
                f"another split, at partition {at}, is not finished; run this command again when "
                "`cs-cluster status` no longer lists it"
            )
        self._rounds.enter(2)  # workers of the new group follow the archive by rounds
        self._objects.write(object_id(0, NEXT_LOCAL), NEXT, {"firsts": [*groups.firsts]})

    # --- other groups ---

    def refuses(self, count: int) -> bool:
        """Whether a sender that knows only `count` groups might address objects that have moved away."""
        return bool(self.known) and count < self._router.groups.needed_for(self._group)

    def learn(self, target: int, cursor: int, firsts: Sequence[int]) -> bool:
        """Adopt the list of groups that `target` reports at the start of a stream.

        `cursor` is the last message that took effect there. Returns whether later messages were recalled, in
        which case their numbers are reused.
        """
        is_split = False
        while len(self._router.groups) < len(firsts):
            layout = Groups(tuple(firsts[: len(self._router.groups) + 1]))
            source = self._router.groups.of(object_id(layout.firsts[-1], 0))
            if source == target:
                is_split = True
            elif not self._outbox.is_confirmed(source):
                break  # its cursor is needed first, to know which messages to recall
            self._use(layout)
        if is_split:
            for body in self._outbox.recall(target, cursor):
                for group, part in reroute(body, self._router.groups, target):
                    self._outbox.send(group, part)
        return is_split

    def check_invariants(self) -> None:
        """Assert that the list is stored, and that this group's first partition is unchanged."""
        stored = self._objects.read(self._oid, GROUPS)
        assert self.known == (stored["firsts"] if stored is not None else [])
        assert not self.known or tuple(self.known) == self._router.groups.firsts
        assert self._router.groups.firsts[self._group] == self._first
