"""Holds back each turn of a primary until it is safe to send, and decides what to submit to the log.

An *op* is the number of a log entry. The worker executes ahead of the log, so each entry is in one of three
ranges:

    ─── committed ───┤─── submitted to the log ───┤─── only executed ───┤
                   commit                       _sent                  head

A turn with an entry is released when that entry has committed. A turn without one (reads, refusals) waits for
all earlier entries, whose changes it may have seen. If it reveals state, it also needs proof that this worker
was still the primary when it ran. Any of these will do:

* The worker held a read *lease* after executing it: a period in which no other primary can commit.
* A *barrier*, which is a check with a quorum, was requested after it and has passed. *Tokens* number the
  barriers.
* A later entry has committed.

Invariants:

* Turns are released in order, and a deposed primary never sends stale data.
* An entry is kept until it has committed, so `_sent` can move back when the log refuses or misses one.

No I/O; times are in seconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import takewhile

from msgspec import Struct

from connserver.cluster.messages import GAP, OVERLOADED, OutputBatch, Refused
from connserver.runtime.metrics import Histogram
from partition.kernel.turn import Turn

SUBMIT_BYTES = 1 << 20
"""The target size of one Submit message, which avoids a huge message after an outage. A message has at least
one entry.
"""

UNCOMMITTED_BYTES = 32 << 20
"""Client requests are refused while more than this is waiting to be committed."""

RETRY_S = 0.25
"""The retry interval while the log accepts no entries."""

STALL_S = 1.0
"""If the log does not respond for this long, the last message is presumed lost and is resent."""

Released = list[tuple[int, Turn]]


class HeldTurn(Struct, frozen=True):
    """A turn that cannot be sent yet.

    `op` is that of its own entry, or else of the last earlier one. `token` identifies its barrier; 0 means
    none.
    """

    op: int
    token: int
    turn: Turn


class CommitQueue:
    """The held turns, in order. `head` is the last executed op, and `commit` the last committed one.

    `has_lease()` returns whether it is certain that no other primary has committed anything.
    """

    def __init__(self, head: int, commit: int, has_lease: Callable[[], bool] = lambda: False) -> None:
        self._has_lease = has_lease
        self.head = head
        self.commit = commit
        self.bytes = 0
        """Size of the entries that have not committed."""
        self._held: deque[HeldTurn] = deque()
        self._payloads: deque[bytes] = deque()  # the encoded entries commit + 1 … head
        self._sent = head  # the last op submitted to the log
        self._requested = self._passed = self._needed = 0  # tokens of barriers
        self._progress_at = self._requested_at = 0.0
        self._blocked = 0  # the op that an overloaded log did not accept
        self._retry_at = 0.0
        self.committed_entries = 0
        self.commit_times = Histogram("connserver_commit_seconds")
        self._timed = (0, 0.0)
        """The op whose commit latency is being measured (0 for none), and when it was submitted."""

    # --- from the worker ---

    def submit(self, turn: Turn, payload: bytes = b"") -> int:
        """Add a finished turn and its encoded entry; returns the op of the entry, or 0 if it has none."""
        if turn.entry is not None:
            self.head += 1
            self._payloads.append(payload)
            self.bytes += len(payload)
            self._held.append(HeldTurn(self.head, 0, turn))
            return self.head
        token = 0
        if turn.needs_barrier and not self._has_lease():
            # A barrier that is in flight began before this read, and proves nothing about it. All reads until
            # the next request share the next token.
            token = self._needed = self._requested + 1
        self._held.append(HeldTurn(self.head, token, turn))
        return 0

    # --- to the log ---

    def next_payloads(self, now: float) -> tuple[int, list[bytes]] | None:
        """Return the next entries to submit as (first op, encoded entries), or None if there are none now."""
        if self._blocked:
            # The log has refused entries as overloaded. Probe it with one at a time until one commits.
            if now < self._retry_at or self._sent == self.head:
                return self._stalled(now)
            self._retry_at = now + RETRY_S
            return self._take_batch(1, now)
        if self._sent < self.head:
            return self._take_batch(SUBMIT_BYTES, now)
        return self._stalled(now)

    def _take_batch(self, limit: int, now: float) -> tuple[int, list[bytes]]:
        if self._sent == self.commit:
            self._progress_at = now  # the log had nothing to answer, so its silence was no stall
        first = self._sent + 1
        size = 0
        batch = []
        while self._sent < self.head and size < limit:
            batch.append(self._payloads[self._sent - self.commit])
            size += len(batch[-1])
            self._sent += 1
        if not self._timed[0]:
            self._timed = (first, now)
        return first, batch

    def _stalled(self, now: float) -> tuple[int, list[bytes]] | None:
        """Return the last entry for resending if the log has stopped responding.

        The log ignores a duplicate, and replies with its position if earlier entries are missing.
        """
        if self._sent == self.commit or now - self._progress_at < STALL_S:
            return None
        self._progress_at = now
        return self._sent, [self._payloads[self._sent - self.commit - 1]]

    def next_barrier(self, now: float) -> int:
        """Return the token of the barrier to request now, or 0. Only one request is in flight at a time."""
        if self._requested > self._passed:
            # The request or its answer may have been lost. After STALL_S, the same token is sent again.
            if not self._held or now - self._requested_at < STALL_S:
                return 0
        elif self._held and self._needed > self._requested:
            self._requested += 1
        else:
            return 0
        self._requested_at = now
        return self._requested

    # --- from the log ---

    def committed(self, op: int, now: float) -> Released:
        """All entries up to `op` have committed; returns the turns that can be sent now, with their ops."""
        if op > self.head:
            raise ValueError(
                f"the log has committed op {op}, but this worker has executed only up to {self.head}"
            )
        op = max(op, self.commit)
        timed, since = self._timed
        if 0 < timed <= op:
            self.commit_times.observe(now - since)
            self._timed = (0, 0.0)
        self.committed_entries += op - self.commit
        for _ in range(op - self.commit):
            self.bytes -= len(self._payloads.popleft())
        self.commit = op
        # A refusal may have moved `_sent` back behind entries that the log has accepted since.
        self._sent = max(self._sent, op)
        self._progress_at = now
        if op >= self._blocked:
            self._blocked = 0
        return self.ready()

    def barrier_passed(self, token: int) -> Released:
        """A barrier has passed; returns the turns that can be sent now."""
        self._passed = max(self._passed, min(token, self._requested))
        return self.ready()

    def ready(self) -> Released:
        """Remove and return the turns that can be sent now."""
        released = []
        while self._held:
            held = self._held[0]
            if held.op > self.commit:
                break
            if held.token > self._passed and held.op == self.commit:
                # A read that awaits its barrier. The commit of a later entry proves the grant as well.
                break
            released.append((held.op, held.turn))
            self._held.popleft()
        return released

    def held_after(self, known: Turn | None) -> list[Turn]:
        """The held turns that were added after `known`, oldest first."""
        turns = (held.turn for held in reversed(self._held))
        return list(takewhile(lambda turn: turn is not known, turns))[::-1]

    def outputs_for(self, gateway: int) -> list[OutputBatch]:
        """The outputs for this gateway in the turns that are held back."""
        return [batch for held in self._held for batch in held.turn.outputs if batch.gateway == gateway]

    def drop_outputs(self, gateway: int) -> None:
        """Remove the outputs for this gateway from all turns that are held back."""
        for held in self._held:
            held.turn.outputs = [batch for batch in held.turn.outputs if batch.gateway != gateway]

    def refused(self, refusal: Refused, now: float) -> None:
        """The log has refused entries (GAP: continue from its head; OVERLOADED: try later) or a barrier."""
        if not refusal.first_op:
            # A barrier was refused. Backdate it, so that `next_barrier` repeats it after RETRY_S.
            self._requested_at = now + RETRY_S - STALL_S
            return
        if refusal.reason not in (GAP, OVERLOADED) or not self.commit <= refusal.head < self.head:
            # Resending cannot help, or later commits have made this refusal obsolete.
            return
        self._sent = min(self._sent, refusal.head)
        if refusal.reason == OVERLOADED:
            self._blocked = refusal.head + 1
            self._retry_at = now + RETRY_S

    @property
    def overloaded(self) -> bool:
        """Whether requests of clients must be refused, because the log accepts no entries or is too slow."""
        return self._blocked > 0 or self.bytes > UNCOMMITTED_BYTES

    @property
    def is_committing(self) -> bool:
        """Whether submitted entries are waiting to be committed."""
        return self._sent > self.commit

    @property
    def is_empty(self) -> bool:
        """Whether everything has been sent."""
        return self.all_committed and not self._held

    @property
    def all_committed(self) -> bool:
        """Whether all executed entries have committed."""
        return self.head == self.commit

    def check_invariants(self) -> None:
        """Assert that no turn is held too long, that ops ascend, and that every uncommitted entry is kept."""
        positions = [held.op for held in self._held]
        tokens = [held.token for held in self._held if held.token]
        assert positions == sorted(positions) and tokens == sorted(tokens)
        assert not self._held or self._held[0].op >= self.commit
        assert self.commit <= self._sent <= self.head
        assert len(self._payloads) == self.head - self.commit
        assert self.bytes == sum(map(len, self._payloads))
        assert self._passed <= self._requested <= self._passed + 1
