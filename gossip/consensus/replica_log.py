"""The in-memory log of one replica: a base, the entries above it, and the op at which each view starts.

Invariant (log matching): a single primary wrote all entries of a view, in order. Two logs that have the same
view at an op are therefore identical up to that op, and `common_prefix_end` needs only an outline to find the
last op that they share.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from connserver.protocol.records import replace
from gossip.consensus.protocol import RECONFIG_MARKER, Entry, Outline

MAX_OUTLINE_RUNS = 64
"""The most views in an outline. A log rarely spans more; if it does, `commit` is the fallback."""


class ReplicaLog:
    """Entries `base + 1 … head`, without gaps. The base itself is committed and archived."""

    __slots__ = (
        "_checked",
        "_entries",
        "_run_ops",
        "_run_views",
        "base",
        "base_view",
        "ends_with_reconfig",
        "payload_bytes",
    )

    def __init__(self, base: int = 0, base_view: int = 0) -> None:
        self.base = base
        self.base_view = base_view
        self.payload_bytes = 0
        self.ends_with_reconfig = False
        """Whether the last entry is a reconfiguration entry."""
        self._entries: list[Entry] = []
        # A *run* is the consecutive entries of one view. These parallel lists have the first op and the view
        # of each. After `truncate`, the first run can begin at or below the base.
        self._run_ops: list[int] = []
        self._run_views: list[int] = []
        self._checked: tuple[int, ...] = ()
        """A summary of the state that `check_invariants` has last checked."""

    @property
    def head(self) -> int:
        """The last op; the base if there are no entries."""
        return self.base + len(self._entries)

    @property
    def head_view(self) -> int:
        """The view in which the last op was first written."""
        return self._run_views[-1] if self._run_views else self.base_view

    def view_at(self, op: int) -> int | None:
        """The view of an op within base … head; None outside."""
        if op == self.base:
            return self.base_view
        if op < self.base or op > self.head:
            return None
        return self._run_views[bisect_right(self._run_ops, op) - 1]

    def last_before(self, view: int) -> int | None:
        """The last op written before this view; None if it is below the base."""
        at = bisect_left(self._run_views, view)
        if at == 0 and self.base_view >= view:
            return None
        return self.head if at == len(self._run_ops) else self._run_ops[at] - 1

    def entry(self, op: int) -> Entry:
        """The entry at an op within base + 1 … head."""
        assert self.base < op <= self.head, (self.base, op, self.head)
        return self._entries[op - self.base - 1]

    def after(self, op: int, up_to: int, max_bytes: int) -> tuple[Entry, ...]:
        """Entries op + 1 … up_to, or as many as fit into max_bytes of payload, but at least one."""
        first = op - self.base
        last = min(up_to, self.head) - self.base
        size = 0
        for position in range(first, last):
            size += len(self._entries[position].payload)
            if size > max_bytes and position > first:
                return tuple(self._entries[first:position])
        return tuple(self._entries[first:last])

    def last_beyond(self, max_bytes: int) -> int:
        """The op after which the log fits into max_bytes of payload; the base if all of it does."""
        excess = self.payload_bytes - max_bytes
        op = self.base
        while excess > 0:
            excess -= len(self._entries[op - self.base].payload)
            op += 1
        return op

    def append(self, entry: Entry) -> None:
        assert entry.op == self.head + 1, (entry.op, self.head)
        if not self._run_views or self._run_views[-1] != entry.view:
            self._run_ops.append(entry.op)
            self._run_views.append(entry.view)
        self._entries.append(entry)
        self.payload_bytes += len(entry.payload)
        self.ends_with_reconfig = entry.payload[:1] == RECONFIG_MARKER

    def cut_after(self, op: int) -> None:
        """Drop everything above an op."""
        keep = op - self.base
        self.payload_bytes -= sum(len(entry.payload) for entry in self._entries[keep:])
        del self._entries[keep:]
        runs = bisect_right(self._run_ops, op)
        del self._run_ops[runs:], self._run_views[runs:]
        self.ends_with_reconfig = keep > 0 and self._entries[-1].payload[:1] == RECONFIG_MARKER

    def truncate(self, op: int) -> None:
        """Make `op` (within base … head) the new base."""
        view = self.view_at(op)
        assert view is not None
        count = op - self.base
        self.payload_bytes -= sum(len(entry.payload) for entry in self._entries[:count])
        del self._entries[:count]
        runs = bisect_right(self._run_ops, op + 1) - 1
        if runs > 0:
            del self._run_ops[:runs], self._run_views[:runs]
        self.base, self.base_view = op, view
        if not self._entries:
            self._run_ops.clear()
            self._run_views.clear()
            self.ends_with_reconfig = False

    def reset(self, base: int, base_view: int) -> None:
        """Drop everything and begin after a base."""
        self.__init__(base, base_view)  # type: ignore[misc]

    def outline(self, commit: int) -> Outline:
        """Summarize the log. `commit` must be within base … head."""
        commit_view = self.view_at(commit)
        assert commit_view is not None
        runs = tuple(zip(self._run_ops[-MAX_OUTLINE_RUNS:], self._run_views[-MAX_OUTLINE_RUNS:], strict=True))
        return Outline(
            base=self.base,
            base_view=self.base_view,
            commit=commit,
            commit_view=commit_view,
            runs=runs,
            head=self.head,
        )

    def last_ops(self) -> list[tuple[int, int]]:
        """(view, last op written in it) for the base and every run, oldest first."""
        ends = [first - 1 for first in self._run_ops[1:]] + [self.head]
        runs = zip(self._run_views, ends, strict=False)  # without entries there are no runs, but an end
        return [(self.base_view, self.base), *runs]

    def check_invariants(self) -> None:
        """Runs match the entries, ops are consecutive, and views never fall. Checked only after a change."""
        now = (self.base, self.base_view, self.head, self.payload_bytes, *self._run_ops, *self._run_views)
        if now == self._checked:
            return
        self._checked = now
        views = [entry.view for entry in self._entries]
        assert [entry.op for entry in self._entries] == list(range(self.base + 1, self.head + 1))
        assert views == sorted(views), "a view falls along the log"
        assert not views or views[0] >= self.base_view
        assert [self.view_at(entry.op) for entry in self._entries] == views
        assert self.payload_bytes == sum(len(entry.payload) for entry in self._entries)


def extended(outline: Outline, prev_op: int, prev_view: int, entries: list[Entry]) -> Outline:
    """The outline of a log after it is cut at `prev_op` and `entries` are appended."""
    runs = [run for run in outline.runs if run[0] <= prev_op]
    last = prev_view
    for entry in entries:
        if entry.view != last or not runs:
            runs.append((entry.op, entry.view))
            last = entry.view
    return replace(outline, runs=tuple(runs[-MAX_OUTLINE_RUNS:]), head=prev_op + len(entries))


def common_prefix_end(log: ReplicaLog, other: Outline) -> int | None:
    """The highest op up to which `log` and the outlined log are equal; None if there is none."""
    last_of = dict(log.last_ops())
    last = other.head
    for first, view in reversed(other.runs):
        op = min(last, last_of.get(view, -1))
        if op >= first and log.view_at(op) == view:
            return op
        last = first - 1
    for op, view in ((other.commit, other.commit_view), (other.base, other.base_view)):
        if log.view_at(op) == view:
            return op
    return None
