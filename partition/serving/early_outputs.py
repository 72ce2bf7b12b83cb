"""Lets rooms keep sending fast fields and datagrams while a commit is late, as on a stalled disk. No I/O.

Such an output is not logged, but it could reveal a change that is. It therefore leaves early only if its room
cannot depend on any uncommitted change. A room may depend on one if, since the last commit:

* an object of its partition has changed, apart from the snapshots of transient fields;
* anything besides a tick or an input has run in its partition, such as a call from another one;
* an object has changed that handlers can read from any partition (GROUP_WIDE_KINDS).

An update overtakes no other output for its connection. A datagram has no order, and waits only for a login
or a close. A commit that is on time costs none of this work.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable
from itertools import islice
from math import inf
from typing import Final

from connserver.cluster.messages import Image, OutputBatch, OutputKind
from connserver.cluster.messages.updates import read_update
from connserver.protocol.ids import local_of, partition_of
from connserver.protocol.model import unpack
from partition.features.rooms.downtime import TIME_LOCAL
from partition.features.sessions.auth.roles import USER_ROLE
from partition.features.states import StoredStates
from partition.group import Group
from partition.kernel.stops import STOPS_LOCAL
from partition.kernel.turn import Turn
from partition.objects.schema.kinds import PLUGIN_SET_KIND, TIME, TRANSIENT, TRANSIENT_PART
from partition.serving.commit_queue import CommitQueue

LATE_S: Final = 0.025
"""A commit is late after this time, which is several times that of a healthy disk."""
GROUP_WIDE_KINDS: Final = frozenset({StoredStates.KIND, USER_ROLE, TIME, PLUGIN_SET_KIND})
SNAPSHOT_KINDS: Final = frozenset({TRANSIENT, TRANSIENT_PART})
TIMESTAMPS: Final = (TIME_LOCAL, STOPS_LOCAL)
"""The local IDs of the records in which a group regularly notes that it runs."""

_STATE: Final = int(OutputKind.STATE)
_DATAGRAM: Final = int(OutputKind.DATAGRAM)
_SESSION_CHANGES: Final = (int(OutputKind.BOUND), int(OutputKind.CLOSE))


class EarlyOutputs:
    """Takes outputs out of the turns that wait for a late commit."""

    def __init__(self, group: Group, queue: CommitQueue) -> None:
        self._group = group
        self._queue = queue
        self._called: deque[tuple[int, set[int]]] = deque()
        """The `called_partitions` of each ended turn, with the op that it waits for."""
        self._commit = queue.commit
        self._late_at = inf
        self._wait: _LateCommit | None = None

    def turn_ended(self) -> None:
        """Call this after a turn has ended and, unless it was empty, has been queued."""
        dispatcher = self._group.dispatcher
        if not dispatcher.called_partitions:
            return
        called, dispatcher.called_partitions = dispatcher.called_partitions, set()
        if self._queue.all_committed:
            return
        if self._called and self._called[-1][0] == self._queue.head:
            self._called[-1][1].update(called)
        else:
            self._called.append((self._queue.head, called))
        if self._wait is not None:
            self._wait.dependent |= called

    def take(self, now: float) -> Iterable[OutputBatch]:
        """Remove and return the outputs that can be sent before the awaited commit."""
        queue = self._queue
        if queue.commit != self._commit:
            self._commit = queue.commit
            self._late_at = inf
            self._wait = None
            while self._called and self._called[0][0] <= queue.commit:
                self._called.popleft()
        if queue.all_committed:
            return ()
        self._late_at = min(self._late_at, now + LATE_S)
        if now < self._late_at:
            return ()
        if self._wait is None:
            self._wait = _LateCommit(self._group, queue)
            self._wait.dependent.update(*(called for _, called in self._called))
        return self._wait.take()


class _LateCommit:
    """What is known while one commit is late. Each image and output is examined once."""

    def __init__(self, group: Group, queue: CommitQueue) -> None:
        self._group = group
        self._queue = queue
        self.dependent: set[int] = set()
        """The partitions that may depend on an uncommitted change."""
        self._are_all_dependent = False
        self._waiting = defaultdict[int, set[int]](set)
        """By gateway: the connections for which an output waits."""
        self._changing = defaultdict[int, set[int]](set)
        """By gateway: the connections for which a login or a close waits."""
        self._last_turn: Turn | None = None
        self._open_images = 0
        self._open_batches: dict[int, tuple[OutputBatch, int]] = {}
        """By gateway: the batch of the turn that was open last time, and how many outputs it kept."""

    def take(self) -> list[OutputBatch]:
        open_turn = self._group.turn
        ended = self._queue.held_after(self._last_turn)
        if ended:
            self._last_turn = ended[-1]
            self._open_images = 0
        for turn in ended:
            self._add_images(turn.entry.images if turn.entry is not None else ())
        self._open_images += self._add_images(islice(open_turn.changes, self._open_images, None))
        self.dependent |= self._group.dispatcher.called_partitions
        if self._are_all_dependent:
            return []
        early: dict[int, OutputBatch] = {}
        for turn in ended:
            for batch in turn.outputs:
                self._move_outputs(batch, early)
            turn.outputs = [batch for batch in turn.outputs if batch.kinds]
        for batch in open_turn.batches:
            self._move_outputs(batch, early)
        self._open_batches = {batch.gateway: (batch, len(batch.kinds)) for batch in open_turn.batches}
        return [batch for batch in early.values() if batch.gateway not in open_turn.absent_gateways]

    def _add_images(self, images: Iterable[Image]) -> int:
        count = 0
        for image in images:
            count += 1
            is_timestamp = image.kind == TIME and local_of(image.oid) in TIMESTAMPS
            if is_timestamp or image.kind in SNAPSHOT_KINDS:
                continue
            if image.kind in GROUP_WIDE_KINDS:
                self._are_all_dependent = True
            else:
                self.dependent.add(partition_of(image.oid))
        return count

    def _move_outputs(self, batch: OutputBatch, early: dict[int, OutputBatch]) -> None:
        gateway = batch.gateway
        known_batch, examined = self._open_batches.get(gateway, (None, 0))
        if known_batch is not batch:
            examined = 0
        for targets, kind, answer, body in batch.take_from(examined):
            blocked = self._changing[gateway] if kind == _DATAGRAM else self._waiting[gateway]
            free = [each for each in targets if each not in blocked]
            kept = targets
            if free and self._is_independent(kind, body):
                early.setdefault(gateway, OutputBatch(gateway, [], [], [], [])).add(free, kind, answer, body)
                kept = [each for each in targets if each in blocked]
                if not kept:
                    continue
            batch.add(kept, kind, answer, body)
            self._waiting[gateway].update(kept)
            if kind in _SESSION_CHANGES:
                self._changing[gateway].update(kept)

    def _is_independent(self, kind: int, body: bytes) -> bool:
        if kind not in (_STATE, _DATAGRAM):
            return False
        name = read_update(body).room if kind == _STATE else str(unpack(body)["room"])
        room = self._group.rooms.get(name)
        return room is not None and partition_of(room.oid) not in self.dependent
