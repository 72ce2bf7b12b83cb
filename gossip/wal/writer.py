"""Writes the log in the event loop while the disk is fast, and in a thread otherwise.

Invariant: a slow disk does not stop heartbeats. A write into the page cache takes tens of microseconds, less
than a round trip to a thread, so in `process` mode the loop writes directly. The thread does whatever may
take longer: a sync, a new segment, deleting an old one, a large write, or a full disk. After one slow write
it does all writes until the disk has been fast for SLOW_DISK_COOLDOWN_S. A write counts as slow only if it
blocked, not if it was preempted, because on a busy machine the thread would only add work. The loop writes
only while the thread is idle, which preserves the order.

The first slow write therefore blocks the loop. Up to the suspicion timeout, the groups that this node leads
wait as long as the disk does. After that the node is suspected and its groups fail over. Groups for which it
is a backup are not affected. Measured under load (`scripts/chaos --fault stalled-disk`), stalls of 30, 60 and
100 ms delayed clients by 40, 70 and 110 ms, and longer ones by the duration of a failover.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from math import inf
from queue import Empty, SimpleQueue
from threading import Thread

from connserver.system import times_waited
from gossip.consensus.protocol import Write
from gossip.wal.diagnostics import describe_write_failure
from gossip.wal.files import WalFiles
from gossip.wal.slow_disk import NOTICEABLE_S

SLOW_WRITE_S = 0.005
"""A write that blocks for longer than this, a quarter of the heartbeat interval, is slow."""
MAX_INLINE_RECORDS = 512
"""Writes with more records, such as the whole log of a replica that was offline, go to the thread."""
IDLE_SYNC_S = 10.0
"""After this time without a write the log is marked complete. The next write then takes some milliseconds
longer, so this must be rare."""
REST = Write((), 0, False)
"""The request that makes the thread mark the log complete."""
SLOW_DISK_COOLDOWN_S = 1.0
"""The loop does not write for this long after a slow write. So a disk that is always slow blocks it at most
once per second."""
FULL_CHECK_S = 1.0
"""How often a full disk is checked for free space."""
STATUS_FAILED = 74
"""Exit status of a process that cannot write its log (EX_IOERR)."""


class WalThread:
    """Writes in the event loop if that is fast, and otherwise in a thread that batches all queued writes.

    `notify(upto)` and `full(bool)` are called in the thread, so they should use `loop.call_soon_threadsafe`.
    `fatal(error)` must not return; by default it ends the process.
    """

    def __init__(
        self,
        files: WalFiles,
        notify: Callable[[int], None],
        full: Callable[[bool], None],
        fatal: Callable[[OSError], None] | None = None,
        clock: Callable[[], float] = time.monotonic,
        waited: Callable[[], int] = times_waited,
    ) -> None:
        self._files = files
        self._notify = notify
        self._full = full
        self._fatal = fatal or self._end_process
        self._clock = clock
        self._waited = waited
        self._queue: SimpleQueue[Write | None] = SimpleQueue()
        """The writes for the thread. None tells it to close the log."""
        # The loop increments the first count, and the thread the second. While they are equal, the thread has
        # no queued write, so one in the loop cannot overtake it.
        self._submitted = self._finished = 0
        self._inline_from = float("-inf")
        """Until this time all writes go to the thread, because one was slow."""
        self._last_sequence, self._quiet_since = 0, clock()
        self._clean = False
        self._space_checked_at = float("-inf")
        self._reported_full = False  # the last value of files.full that was reported
        self._waiting_upto = 0  # the last write for which the disk has no space; 0: none
        self._delay = (0.0, inf)
        """The total time of the noticeable writes that have ended, and when the running one began."""
        self._thread = Thread(target=self._run, name="wal", daemon=True)
        self._thread.start()

    # --- from the loop ---

    def write(self, write: Write) -> bool:
        """Write a turn's records now (True: `notify` is not called), or hand them to the thread (False)."""
        files = self._files
        if (
            files.power
            or write.sync
            or len(write.records) > MAX_INLINE_RECORDS
            or self._submitted != self._finished
            or files.full
            or files.at_rest
            or files.is_at_segment_end
            or self._clock() < self._inline_from
        ):
            self.submit(write)
            return False
        return self._write_inline(write)

    def _write_inline(self, write: Write) -> bool:
        began, waited = self._clock(), self._waited()
        try:
            needs_cleanup = self._files.append_only(write.records)
        except OSError as error:
            self._fatal(error)
            raise
        self._note_duration(began, waited)
        is_written = self._files.is_written  # first, as the thread may change it
        if needs_cleanup or self._files.full:
            self.submit(Write((), write.upto, False))  # the thread deletes segments and checks free space
        return is_written

    def submit(self, write: Write) -> None:
        """Hand a turn's records to the thread; never blocks."""
        self._submitted += 1
        self._queue.put(write)

    def rest_if_idle(self) -> None:
        """Mark the log complete after IDLE_SYNC_S without a write. Call this regularly.

        An idle cluster then needs no `recover` after all its nodes lose power.
        """
        files, now = self._files, self._clock()
        if files.next_sequence != self._last_sequence or self._submitted != self._finished:
            self._last_sequence, self._quiet_since = files.next_sequence, now
        elif now - self._quiet_since >= IDLE_SYNC_S and not files.at_rest and not files.power:
            self.submit(REST)

    @property
    def delayed_s(self) -> float:
        """The total time of the writes that have taken NOTICEABLE_S or longer, including a running one."""
        total_s, began = self._delay
        running_s = self._clock() - began
        return total_s + running_s if running_s >= NOTICEABLE_S else total_s

    def close(self, clean: bool = True) -> None:
        """Write what is left, then close the files."""
        self._clean = clean
        self._queue.put(None)
        self._thread.join()

    def _note_duration(self, began: float, waited: int) -> None:
        now = self._clock()
        if now - began > SLOW_WRITE_S and self._waited() > waited:
            self._inline_from = now + SLOW_DISK_COOLDOWN_S

    # --- the thread ---

    def _run(self) -> None:
        try:
            self._report_full()
            while self._turn():
                pass
            self._files.close(self._clean)
        except OSError as error:
            self._fatal(error)

    def _turn(self) -> bool:
        """Perform all queued writes as one. Returns False once the log is being closed."""
        was_full = self._reported_full
        try:
            queued = [self._queue.get(timeout=FULL_CHECK_S if was_full else None)]
        except Empty:
            queued = []
        while not self._queue.empty():
            queued.append(self._queue.get())
        writes = [write for write in queued if write is not None]
        if writes == [REST]:
            self._files.rest()
        elif writes:
            records = tuple(record for write in writes for record in write.records)
            sync = any(write.sync for write in writes)
            began, waited = self._clock(), self._waited()
            self._delay = (self._delay[0], began)
            self._files.append(records, sync)
            self._delay = (self.delayed_s, inf)
            if not sync:
                self._note_duration(began, waited)
            self._waiting_upto = max(write.upto for write in writes)
            self._notify_written()
        if was_full and self._clock() - self._space_checked_at >= FULL_CHECK_S:
            self._space_checked_at = self._clock()
            self._files.retry_full_disk()
            self._notify_written()
        self._report_full()
        self._finished += len(writes)  # last, because now the loop may write
        return len(writes) == len(queued)

    def _notify_written(self) -> None:
        if self._waiting_upto and self._files.is_written:
            self._notify(self._waiting_upto)
            self._waiting_upto = 0

    def _report_full(self) -> None:
        if self._files.full != self._reported_full:
            self._reported_full = self._files.full
            self._full(self._reported_full)

    def _end_process(self, error: OSError) -> None:
        print(describe_write_failure(self._files.folder, error), file=sys.stderr, flush=True)
        os._exit(STATUS_FAILED)
