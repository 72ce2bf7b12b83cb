"""Writes, renews and deletes a worker's checkpoint.

If the archive is on one of the cluster's machines, there is always a checkpoint, and the log is trimmed only
up to it. Otherwise there is one while the archive cannot restore the group. The log is not trimmed meanwhile,
so one checkpoint lasts for a whole outage.

A checkpoint that is always kept is renewed daily, after a restart, split or plugin update, and when the log
is as large as the group's data and at least 8 MiB.

Invariant: an intact checkpoint is deleted only once another replaces it, or the archive has a later op.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterable
from math import inf
from pathlib import Path
from typing import Final

from connserver import telemetry
from connserver.cluster.messages import Image, Role
from connserver.storage.checkpoints import Checkpoint, remove_checkpoints, stored_checkpoints
from partition.archive.sql import statements

DELAY_S: Final = 3.0
"""A restart of PostgreSQL is usually over by then."""
RETRY_S: Final = 20.0
MAX_AGE_S: Final = 86_400.0
"""Limits how long a checkpoint keeps erased players, and how long damage to it can go unnoticed."""
OVERLAP_S: Final = 60.0
"""How long the previous checkpoint stays. With `durability = "process"`, a power failure can cut the log back
to before the new one, until the kernel has flushed the log."""
POLL_INTERVAL_S: Final = 0.01

TakeSnapshot = Callable[[Callable[[int, Iterable[Image]], None]], None]
"""Calls a function with the complete committed state and its op, as soon as possible."""

log = telemetry.get_logger(__name__)


def _in_thread(work: Callable[[], None]) -> None:
    threading.Thread(target=work, name="checkpoint", daemon=True).start()


def _is_current(checkpoint: Checkpoint, role: Role) -> bool:
    """Whether the log continues a checkpoint, and will not be trimmed past it."""
    if checkpoint.era != role.era:
        return checkpoint.era > role.era  # `recover` has just begun an era, which this worker does not know
    if role.keeps_checkpoint:
        return checkpoint.op >= role.base
    return checkpoint.op >= role.archived


class Checkpointer:
    """`saved` is the intact checkpoint that the log continues. `error` says why the last write failed."""

    def __init__(
        self, node_dir: Path, group: int, run: Callable[[Callable[[], None]], None] = _in_thread
    ) -> None:
        self.saved: Checkpoint | None = None
        self.error = ""
        self._node_dir = node_dir
        self._group = group
        self._run = run
        self._write_at = inf
        """When the next attempt to write is due; infinity if none is planned."""
        self._written_at = -inf
        self._is_outdated = True
        """A checkpoint of an earlier process counts as outdated, because its age and plugins are unknown."""
        self._now = 0.0
        """The time of the last `update`."""
        self._log_head = 0
        self._is_busy = False
        """Whether a thread is writing, verifying or deleting. Only one runs at a time."""
        self._may_have_files = True
        """False from the deletion of all checkpoints until the next write, to save listing them."""
        self._intact: tuple[int, ...] | None = None
        """The fingerprint of the file that this process has written or verified."""
        self._last_checked: tuple[int, ...] | None = None
        """The fingerprint of the last file that was checked, so that a damaged one is read only once."""

    def loadable(self) -> list[Checkpoint]:
        """The checkpoints that the log reaches. If the log was lost, only the archive has what followed."""
        return [each for each in stored_checkpoints(self._node_dir, self._group) if each.op <= self._log_head]

    def mark_outdated(self) -> None:
        """Have a checkpoint that is always kept renewed soon."""
        self._is_outdated = True

    def update(self, role: Role, take_snapshot: TakeSnapshot | None, now: float) -> None:
        """Call this about once a second. `take_snapshot` is None while no state of this era is loaded."""
        self._now = now
        self._log_head = role.head
        if self._is_busy:
            return
        stored = stored_checkpoints(self._node_dir, self._group) if self._may_have_files else []
        newest = None
        if stored and _is_current(stored[-1], role):
            newest = stored[-1]
        fingerprint = newest.fingerprint() if newest else ()
        self.saved = newest if fingerprint == self._intact else None
        # An earlier process has written the file, or something has changed it since.
        is_unchecked = fingerprint not in ((), self._intact, self._last_checked)
        if newest and is_unchecked:
            self._last_checked = fingerprint
            self._start(lambda: self._verify(newest))
            return
        if take_snapshot is None:
            self._write_at = inf
            return
        if self._is_due(role):
            self._write_in_time(role, take_snapshot)
            return
        self._write_at = inf
        self.error = ""
        if role.attached:
            self._remove_unneeded(stored, has_current=newest is not None)

    def _remove_unneeded(self, stored: list[Checkpoint], *, has_current: bool) -> None:
        if not has_current and self._may_have_files:
            self._may_have_files = False
            self._start(lambda: remove_checkpoints(self._node_dir, self._group))
            return
        has_overlap_ended = not self._is_outdated and self._now >= self._written_at + OVERLAP_S
        if len(stored) > 1 and has_overlap_ended:
            self._start(lambda: remove_checkpoints(self._node_dir, self._group, keep=stored[-1:]))

    def _is_due(self, role: Role) -> bool:
        if self.saved is None:
            return role.keeps_checkpoint or role.needs_checkpoint
        # During an outage, a start from a newer checkpoint would skip changes that the history lacks.
        if role.needs_checkpoint or not role.keeps_checkpoint:
            return False
        if self.saved.op > role.commit:
            return False  # the log is catching up, or awaits `recover`, which may need the previous one
        if self._is_outdated or self._now >= self._written_at + MAX_AGE_S:
            return True
        holds_log_back = self.saved.op == role.base < role.archived
        return holds_log_back and role.is_log_long

    def _write_in_time(self, role: Role, take_snapshot: TakeSnapshot) -> None:
        if self._write_at == inf:
            self._write_at = self._now if role.keeps_checkpoint else self._now + DELAY_S
        if self._now >= self._write_at:
            self._write_at = self._now + RETRY_S
            take_snapshot(lambda op, images: self._save(role, op, images))

    async def save_now(self, role: Role, take_snapshot: TakeSnapshot) -> None:
        """Write a checkpoint before the process exits. It replaces an earlier one, which may have decayed."""
        await self._until_idle()
        take_snapshot(lambda op, images: self._save(role, op, images))
        await self._until_idle()

    async def _until_idle(self) -> None:
        while self._is_busy:
            await asyncio.sleep(POLL_INTERVAL_S)

    def _verify(self, checkpoint: Checkpoint) -> None:
        for _ in checkpoint.read():
            pass
        self._intact = self._last_checked
        self.saved = checkpoint

    def _save(self, role: Role, op: int, images: Iterable[Image]) -> None:
        # A primary without a majority answers all requests for a snapshot together, once it can commit.
        if self._is_busy:
            return
        saved_op = self.saved.op if self.saved else 0
        if not op or op < role.archived or op < saved_op:
            self._write_at = self._now  # the worker is still replaying the log
            return
        checkpoint = Checkpoint(self._node_dir, self._group, role.era, op)
        self._may_have_files = True
        self._is_outdated = False
        self._start(lambda: self._write(checkpoint, images, role))

    def _write(self, checkpoint: Checkpoint, images: Iterable[Image], role: Role) -> None:
        previous = [self.saved] if self.saved else []
        stored = stored_checkpoints(self._node_dir, self._group)
        usable = [each for each in stored if each.op >= role.base or each.era != role.era]
        remove_checkpoints(self._node_dir, self._group, keep=usable)  # first, to free their space
        try:
            checkpoint.write(statements(images))
        except OSError as error:
            self.error = error.strerror or type(error).__name__
            self._is_outdated = True
            raise
        self._intact = checkpoint.fingerprint()
        self.saved = checkpoint
        self.error = ""
        self._written_at = self._now
        self._write_at = inf
        remove_checkpoints(self._node_dir, self._group, keep=[checkpoint, *previous])
        log.info("checkpoint.written", op=checkpoint.op)

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            try:
                work()
            except OSError as error:
                log.error("checkpoint.failed", reason=str(error))
            finally:
                self._is_busy = False

        self._is_busy = True
        self._run(run)
