"""Records what the sessions of a drill observe, and compares acknowledgements with received events.

* A loss is an acknowledged operation that no member of its room received, an event that a member missed
  without being told of the gap, or an event whose `seq` was later reused.
* A duplicate is an operation with two events in a room, or an event that a member received twice.

Only what clients observe counts. There is no I/O here; times are monotonic seconds.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from connserver.cluster.admin_api.base import AdminRecord


class Pause(AdminRecord):
    """Percentiles of the sessions' pauses."""

    p50: int
    p99: int
    max: int


class DrillSummary(AdminRecord):
    """The counts of a `DrillReport`."""

    acked: int
    lost: int
    duplicated: int
    pause_ms: Pause


@dataclass(slots=True)
class Membership:
    """The events that a session has received after joining a room; it must get all after `after`."""

    room: str
    session: str
    after: int
    received: list[tuple[int, str]] = field(default_factory=list)
    """(seq, operation), in the order in which they were received."""
    gaps: set[int] = field(default_factory=set)
    """Events that it was informed not to get."""
    ended: bool = False
    """The session has joined again later, so this membership gets no more events."""


@dataclass(frozen=True, slots=True)
class DrillReport:
    """The result of a drill. `pause_ms`: p50, p99 and maximum over the sessions of the longest time without
    an acknowledgement after the kill."""

    acked: int
    lost: int
    duplicated: int
    doubted: int
    refused: int
    pause_ms: tuple[int, int, int]
    examples: tuple[str, ...] = ()
    last_refusal: str = ""

    @property
    def good(self) -> bool:
        """Whether operations were acknowledged, and none was lost or duplicated."""
        return self.acked > 0 and not self.lost and not self.duplicated

    def summary(self) -> DrillSummary:
        """Return the part that `--json` prints."""
        return DrillSummary(self.acked, self.lost, self.duplicated, Pause(*self.pause_ms))


class Judge:
    """The records of all sessions. `rooms`: session → its room."""

    def __init__(self, rooms: dict[str, str]) -> None:
        self._rooms = rooms
        self._acks: dict[str, dict[str, int]] = {room: {} for room in rooms.values()}
        """By room and operation, the `seq` in its acknowledgement."""
        self._seqs_by_op: dict[str, dict[str, set[int]]] = {room: {} for room in rooms.values()}
        """By room and operation, every `seq` under which a member has received it."""
        self._current: dict[str, Membership] = {}
        """The latest membership of each session. `_memberships` also has the ended ones."""
        self._memberships: list[Membership] = []
        self._ack_times: dict[str, list[float]] = {}
        """By session, when its acknowledgements arrived, oldest first."""
        self._doubted = self._refused = 0
        self.last_refusal = ""

    # --- records (see session.Journal) -----------------------------------------------------------------

    def acked(self, session: str, op: str, seq: int, at: float) -> None:
        """An operation was acknowledged."""
        self._acks[self._rooms[session]][op] = seq
        self._ack_times.setdefault(session, []).append(at)

    def doubted(self, op: str) -> None:
        """It is unknown whether an operation was executed."""
        self._doubted += 1

    def refused(self, op: str, error: str) -> None:
        """The reply to an operation was an error."""
        self._refused += 1
        self.last_refusal = error

    def joined(self, session: str, seq: int) -> None:
        """A membership begins."""
        if session in self._current:
            self._current[session].ended = True
        room = self._rooms[session]
        self._current[session] = Membership(room, session, seq)
        self._memberships.append(self._current[session])

    def saw(self, session: str, seq: int, op: str) -> None:
        """A member has received an event."""
        self._seqs_by_op[self._rooms[session]].setdefault(op, set()).add(seq)
        if session in self._current:
            self._current[session].received.append((seq, op))

    def skipped(self, session: str, first: int, last: int) -> None:
        """A member was informed that it will not get these events."""
        if session in self._current:
            self._current[session].gaps.update(range(first, last + 1))

    # --- results ---------------------------------------------------------------------------------------

    def newest(self, room: str) -> int:
        """The greatest acknowledged `seq` of a room, up to which all members must receive events."""
        return max(self._acks[room].values(), default=0)

    @property
    def acknowledged(self) -> int:
        """The number of operations acknowledged so far."""
        return sum(map(len, self._acks.values()))

    def course(self, step_s: float, until: float) -> tuple[float, list[int]]:
        """Return the time of the first acknowledgement, and a histogram of acknowledgements from then on.

        Another thread may call this while the drill runs.
        """
        times = [at for session in list(self._ack_times.values()) for at in list(session) if at <= until]
        started_at = min(times, default=until)
        bins = [0] * (int((until - started_at) / step_s) + 1)
        for at in times:
            bins[int((at - started_at) / step_s)] += 1
        return started_at, bins

    def acked_since(self, at: float, sessions: Iterable[str]) -> bool:
        """Whether each of these sessions has got an acknowledgement after `at`."""
        return all(self._ack_times.get(name, [at])[-1] > at for name in sessions)

    def report(self, killed_at: float, ended_at: float, sessions: Sequence[str]) -> DrillReport:
        """Compute the result; `sessions`: those whose pauses are measured."""
        lost = self._lost()
        duplicated = self._duplicated()
        pauses = sorted(self._pause(name, killed_at, ended_at) for name in sessions)
        return DrillReport(
            acked=self.acknowledged,
            lost=len(lost),
            duplicated=len(duplicated),
            doubted=self._doubted,
            refused=self._refused,
            last_refusal=self.last_refusal,
            pause_ms=(percentile(pauses, 50), percentile(pauses, 99), percentile(pauses, 100)),
            examples=(*sorted(lost)[:3], *sorted(duplicated)[:3]),
        )

    def _lost(self) -> set[str]:
        losses = set()
        already_reported: dict[str, set[int]] = {room: set() for room in self._acks}
        for room, acks in self._acks.items():
            for op, seq in acks.items():
                if seq not in self._seqs_by_op[room].get(op, ()):
                    losses.add(f"operation {op}, acknowledged as event {seq} of {room}, reached no member")
                    already_reported[room].add(seq)
        for member in self._memberships:
            received = {seq for seq, _ in member.received}
            last = max(received, default=0) if member.ended else self.newest(member.room)
            missing = set(range(member.after + 1, last + 1)) - received - member.gaps
            for seq in missing - already_reported[member.room]:
                losses.add(f"event {seq} of {member.room} did not reach a member")
        return losses | self._overwritten()

    def _overwritten(self) -> set[str]:
        """Events with the same `seq`, which means that the room has lost a part of its history."""
        losses = set()
        for room, seqs_by_op in self._seqs_by_op.items():
            times = Counter(seq for seqs in seqs_by_op.values() for seq in seqs)
            losses |= {
                f"event {seq} of {room} was used for {count} operations"
                for seq, count in times.items()
                if count > 1
            }
        return losses

    def _duplicated(self) -> set[str]:
        duplicates = set()
        for room, seqs_by_op in self._seqs_by_op.items():
            for op, seqs in seqs_by_op.items():
                if len(seqs) > 1:
                    duplicates.add(f"operation {op} has the events {sorted(seqs)} of {room}")
        for member in self._memberships:
            for (seq, op), times in Counter(member.received).items():
                if times > 1:
                    duplicates.add(f"{member.session} received event {seq} ({op}) {times} times")
        return duplicates

    def _pause(self, session: str, killed_at: float, ended_at: float) -> int:
        """The longest time without an acknowledgement that ended after the kill, in ms."""
        times = [*self._ack_times.get(session, [killed_at]), ended_at]
        gaps = [after - before for before, after in pairwise(times) if after > killed_at]
        return round(1000 * max(gaps, default=0.0))


def percentile(ordered: Sequence[int], percent: int) -> int:
    """The percentile by nearest rank; 0 for an empty list."""
    if not ordered:
        return 0
    return ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)]
