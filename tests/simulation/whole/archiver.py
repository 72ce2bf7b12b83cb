"""Simulates PostgreSQL: the real archive state machine runs on a dict with the same fencing rules.

Events replace the archiver's thread. A COMMIT in flight succeeds even if the worker has died. The archive's
content at an op must equal the committed state at that op, and `objects` must be a consistent snapshot of the
world.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Any

import msgpack

from connserver.cluster.messages import Cause, Image
from connserver.errors import AwaitingSplit, StorageError
from connserver.protocol.ids import SPLIT_ERA, even_groups, object_id, split_base_op
from connserver.storage.outbox_state import CURSOR, OUTBOX, OUTBOX_MESSAGE, find_partial_calls
from connserver.storage.ownership import ArchiveAccess
from partition.archive import rounds
from partition.archive.machine import ArchiveMachine, Phase
from partition.archive.outcomes import ArchiveStatus, Close, Finish, GroupRow, Open, Outcome, Woke, Write
from partition.archive.sql import without_moved_objects
from partition.objects.groups import GROUPS, NEXT_LOCAL, groups_in
from partition.objects.rounds import ROUND
from partition.objects.tables.bulk_load import BulkLoad
from tests.simulation.whole.processes import Process

if TYPE_CHECKING:
    from tests.simulation.whole.world import WholeWorld

STATEMENT_S = (0.001, 0.02)
SLOW = 0.1
SLOW_S = (0.3, 2.0)
CHECK_S = 0.3
ROUND_S = 0.15
"""Both intervals are shorter than in a real cluster, so that many rounds pass."""
ROUNDS_LATE = 2


@dataclass(slots=True)
class Row:
    """A group's row."""

    era: int = 1
    view: int = 0
    archived_op: int = 0
    round: int = 0
    changed: int = 0
    exact: int = 0


class Archive:
    """The database."""

    def __init__(self, world: WholeWorld) -> None:
        self._world = world
        self.rows: dict[int, Row] = {int(group): Row() for group in world.placements}
        self.groups = even_groups(len(self.rows))
        self.down = False
        self.objects: dict[int, Image] = {}
        self.history: dict[int, list[tuple[int, list[Cause] | None]]] = {group: [] for group in self.rows}
        """The operations of each group, with their causes."""
        self.newer: dict[tuple[int, int], Image] = {}
        self.round, self.round_at, self.complete = int(len(self.rows) > 1), 0.0, 0
        self.worlds: list[dict[int, Image]] = []
        """`objects` after each round: whatever reads the archive, finds one of them."""

    def newest(self, group: int) -> dict[int, Image]:
        """Return the objects that a worker of this group loads."""
        images = {oid: image for oid, image in self.objects.items() if self._group(oid) == group}
        for (_, oid), image in sorted(self.newer.items(), key=lambda item: item[0]):
            if self._group(oid) == group:
                images[oid] = image
        return {oid: image for oid, image in images.items() if image.data is not None}

    def _group(self, oid: int) -> int:
        return self.groups.of(oid)

    def write(self, group: int, era: int, order: Write) -> Row | int | None:
        """Run one transaction. Return None if it committed, the row if it was fenced, or an op if the row has
        regressed.
        """
        row = self.rows[group]
        if not (row.era == era and row.view <= order.view and row.archived_op <= order.op):
            self._world.coverage["archive_fenced"] += 1
            return row
        if row.archived_op < order.expected_op:
            return row.archived_op
        if row.archived_op > order.expected_op:
            order = without_moved_objects(order, self.groups.partitions(group)[1])
        images = list(order.images)
        if order.whole:
            present = {image.oid for image in images}
            self.newer = {key: image for key, image in self.newer.items() if self._group(key[1]) != group}
            gone = [oid for oid in self.objects if self._group(oid) == group and oid not in present]
            images = [image for image in images if self.objects.get(image.oid) != image]
            images += [Image(oid, "", 0, None) for oid in gone]
            row.exact = order.round
        for image in images:
            if order.round:
                self.newer[order.round, image.oid] = image
            elif image.data is None:
                self.objects.pop(image.oid, None)
            else:
                self.objects[image.oid] = image
        if order.whole or any(image.kind != ROUND for image in images):
            row.changed = order.round
        self.history[group] += [cause for cause in order.causes or () if cause[0] > row.archived_op]
        row.view, row.archived_op, row.round = order.view, order.op, order.round
        self._enter_new_groups(group, row, images)
        self._world.coverage["archived"] += 1
        self._world.judge.archived(group, order.op, self.newest(group))
        return None

    def _enter_new_groups(self, group: int, row: Row, images: list[Image]) -> None:
        known = next((groups_in(image) for image in images if image.kind == GROUPS), self.groups)
        if known.partitions(group) == self.groups.partitions(group):
            return  # it has only learnt of another group's split, which may not be archived yet
        for new in range(len(self.groups), len(known)):
            begun = replace(row, era=SPLIT_ERA, view=0, archived_op=split_base_op(new))
            self.rows[new], self.history[new] = begun, []
            if not self.round:
                self.round, self.complete = 2, 1
            self.groups = known

    def raise_era(self, group: int, era: int) -> None:
        """Begin a new era, as the operator does."""
        self.rows[group].era = era

    def advance(self) -> None:
        """Complete the last round and begin the next, like `partition.archive.rounds`."""
        rows, now = self.rows.values(), self._world.now
        least = min(row.round for row in rows)
        is_changed = max(row.changed for row in rows) > self.complete
        if not self.round or least < self.round or now - self.round_at < ROUND_S or not is_changed:
            return
        if max(row.exact for row in rows) < least:
            self.complete = least - 1
            for key in sorted(key for key in self.newer if key[0] < least):
                image = self.newer.pop(key)
                if image.data is None:
                    self.objects.pop(image.oid, None)
                else:
                    self.objects[image.oid] = image
            self._world.coverage["rounds_complete"] += 1
            self.worlds.append(dict(self.objects))
            self._check_world()
        self.round, self.round_at = max(row.round for row in rows) + 1, now

    def lacks(self) -> str:
        """Return why `objects` is outdated, or "". The plugin may keep changing objects."""
        changed = max(row.changed for row in self.rows.values())
        is_late = self.round and (not self.complete or changed > self.complete + ROUNDS_LATE)
        return f"the last change was in round {changed}, {self.complete} is complete" if is_late else ""

    def _check_world(self) -> None:
        """Check that no call between groups is half applied in `objects`."""
        kept = [
            (image.kind, image.oid, msgpack.unpackb(image.data or b"", strict_map_key=False))
            for image in self.objects.values()
            if image.kind in (OUTBOX_MESSAGE, OUTBOX, CURSOR)
        ]
        cut = find_partial_calls(kept, self.groups)
        if cut:
            self._world.judge.violation(f"the archived world of round {self.complete} has cut calls: {cut}")


class SimulatedArchiver:
    """`partition.archive.archiver.Archiver` without its thread."""

    def __init__(
        self,
        access: ArchiveAccess,
        group: int,
        *,
        era: int,
        view: int,
        archived_op: int,
        on_outcome: Callable[[Outcome], None],
        archive_interval_ms: int = 200,
        round_: int = 0,
        idle_s: float = inf,
        history_days: int = 0,
        cluster_history_days: Callable[[], int] = int,
    ) -> None:
        process = Process.current
        assert process is not None
        self._process = process
        self._world: Any = process.world
        self._group = group
        self._on_outcome = on_outcome
        self._machine = ArchiveMachine(
            era=era,
            view=view,
            archived_op=archived_op,
            interval_ms=archive_interval_ms,
            round_=round_,
            idle_s=self._world.settings.idle_s * (3 if group == rounds.GROUP else 1),
            history=history_days > 0,
        )
        self._version = 0
        self._check_at = 0.0
        self._archive = self._world.archive
        """The database of the latest connection."""

    def start(self) -> None:
        """Do nothing: the archiver is idle until `promote`."""

    def add(self, op: int, images: Sequence[Image], causes: list[Cause] | None = None) -> None:
        self._machine.add(op, images, self._process.clock(), causes)
        self._look()

    def add_causes(self, op: int, kinds: set[str], causes: list[Cause] | None) -> None:
        self._machine.add_causes(op, kinds, causes)

    def readd_all(self, op: int, images: Sequence[Image]) -> None:
        self._machine.readd_all(op, images, self._process.clock())
        self._look()

    def stop_deferring(self) -> None:
        self._machine.stop_deferring(self._process.clock())
        self._look()

    def promote(self, view: int) -> None:
        self._machine.promote(view, self._process.clock())
        self._look()

    def wake(self) -> None:
        if self._machine.active:
            self.promote(self._machine.view)

    def demote(self) -> None:
        self._machine.demote()
        self._look()

    def archived_by_primary(self, op: int) -> None:
        self._machine.archived_by_primary(op)

    def status(self) -> ArchiveStatus:
        return self._machine.status(self._process.clock())

    @property
    def archived_op(self) -> int:
        return self._machine.archived

    @property
    def lag_ops(self) -> int:
        return max(0, self._machine.head - self._machine.archived)

    def stop(self, flush_timeout_s: float = 5.0) -> ArchiveStatus:
        """Stop immediately. Other replicas archive the rest."""
        self._machine.stop(self._process.clock())
        self._look()
        return self.status()

    # --- in place of the thread ---

    def _look(self, seconds: float = 1e-4) -> None:
        """Do now what is due later."""
        self._version += 1
        version = self._version
        self._world.after(seconds, lambda: self._next() if version == self._version else None)

    def _next(self) -> None:
        if not self._process.alive:
            return
        machine, now = self._machine, self._process.clock()
        reports, machine.reports = machine.reports, []
        for report in reports:
            self._world.coverage["archivers_woke"] += isinstance(report, Woke)
            self._process.run(lambda report=report: self._on_outcome(report))  # type: ignore[misc]
        action = machine.decide(now)
        machine.check_invariants()
        if isinstance(action, Open | Write):
            slow = self._world.random.random() < SLOW
            delay = self._world.random.uniform(*(SLOW_S if slow else STATEMENT_S))
            self._world.after(delay, lambda: self._perform(action))
            return
        if isinstance(action, Finish):
            return
        if isinstance(action, Close):
            self._look()
            return
        wakes_at = machine.wakes_at()
        if wakes_at is not None:
            self._look(max(1e-4, wakes_at - now))
        elif machine.phase is Phase.OPEN:
            if self._world.archive_of(self._process.node) is not self._archive:
                machine.failed("the connection is lost", now)
            elif now >= self._check_at and not self._archive.down:
                self._in_round()
            self._look(CHECK_S)

    def _in_round(self) -> None:
        archive = self._archive
        self._check_at = self._process.clock() + CHECK_S
        lacks = ""
        if self._group == rounds.GROUP:
            archive.advance()
            lacks = archive.lacks()
        self._machine.current_round(archive.round, self._check_at, lacks)

    def _perform(self, action: Open | Write) -> None:
        archive, machine, now = (
            self._world.archive_of(self._process.node),
            self._machine,
            self._process.clock(),
        )
        lost = self._world.random.random() < 0.02
        if archive is None or archive.down or (isinstance(action, Write) and archive is not self._archive):
            machine.failed("PostgreSQL is down", now)
        elif isinstance(action, Open):
            self._archive, row = archive, archive.rows[self._group]
            machine.opened(GroupRow(row.era, row.view, row.archived_op), now)
            machine.current_round(archive.round, now)
        else:
            result = archive.write(self._group, machine.era, action)
            if not self._process.alive:
                return
            if lost:
                machine.failed("the answer to COMMIT was lost", now)
            elif result is None:
                machine.written()
                self._in_round()
            elif isinstance(result, Row):
                machine.refused(GroupRow(result.era, result.view, result.archived_op), now)
            else:
                machine.went_back(result)
        self._look()


class Snapshot:
    """Replaces `archive_sql.Snapshot` with the objects at one point in time."""

    lacks_split = False
    comes_from = None
    unknown_upto = 0

    def __init__(self, row: Row, objects: Iterable[Image]) -> None:
        self.era, self.view, self.archived_op = row.era, row.view, row.archived_op
        self._objects = list(objects)

    def batches(self, since: int = 0) -> Iterator[list[Image]]:
        """Yield all objects."""
        yield self._objects

    def read_into(self, load: BulkLoad) -> Iterator[None]:
        """Add all objects to `load`."""
        return map(load.add, self.batches())


@contextmanager
def open_snapshot(access: ArchiveAccess, group: int) -> Iterator[Snapshot]:
    """Return a snapshot of the group. Raise StorageError while PostgreSQL is down."""
    assert Process.current is not None
    world: Any = Process.current.world
    archive = world.archive_of(Process.current.node)
    if archive is None or archive.down:
        raise StorageError("PostgreSQL is down")
    if group not in archive.rows:
        reservation = archive.newest(0).get(object_id(0, NEXT_LOCAL))
        planned = groups_in(reservation) if reservation else archive.groups
        if group >= len(planned):
            raise StorageError(f"the archive has no partition group {group}")
        raise AwaitingSplit(archive.groups.of(object_id(planned.firsts[group], 0)))
    yield Snapshot(archive.rows[group], archive.newest(group).values())
