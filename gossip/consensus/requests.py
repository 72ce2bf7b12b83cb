"""What workers and the operator ask of the replicas of a node."""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Grant
from gossip.consensus.replica import Replica


class Requests:
    """The part of `ReplicaSet` that passes it on. Each call is an event with its time."""

    def __init__(self, now: float) -> None:
        self.replicas: dict[GroupId, Replica] = {}
        self._now = now

    def attach(self, group: GroupId, after: int, now: float, state: int | None = None) -> None:
        """A worker is ready and is delivered the entries after op `after`.

        Its state is that after op `state` (default: `after`, never below it) and contains nothing
        uncommitted. The caller must check that it belongs to the era of the replica. After Rebase, or Role
        BACKUP to a worker that was PRIMARY, the worker is not attached any more.
        """
        self._now = now
        self.replicas[group].attach(after, after if state is None else state, now)

    def detach(self, group: GroupId, now: float, final_payloads: tuple[bytes, ...] = ()) -> bool:
        """The worker process has exited. Returns whether its replica is still primary; only then
        `final_payloads` are committed."""
        self._now = now
        return self.replicas[group].detach(now, final_payloads)

    def submit(
        self, group: GroupId, grant: Grant, first_op: int, payloads: tuple[bytes, ...], now: float
    ) -> None:
        """What the worker executed, from op `first_op` on. Answered by Committed or Refused."""
        self._now = now
        self.replicas[group].submit(grant, first_op, payloads, now)

    def request_barrier(self, group: GroupId, grant: Grant, token: int, now: float) -> None:
        """Answered by BarrierPassed, Refused, or by the loss of the grant."""
        self._now = now
        self.replicas[group].request_barrier(grant, token, now)

    def archived(self, group: GroupId, op: int, now: float) -> None:
        """The archive and all gateways have what the entries up to `op` contain."""
        self._now = now
        self.replicas[group].archived(op, now)

    def resign(self, group: GroupId, target: str | None, now: float) -> str:
        """Begin a planned handoff. Returns an error text, or "" if it began."""
        self._now = now
        return self.replicas[group].resign(target, now)

    def drained(self, group: GroupId, grant: Grant, now: float) -> None:
        """The worker that is DRAINING has nothing left to submit."""
        self._now = now
        self.replicas[group].drained(grant, now)

    def begin_era(
        self,
        group: GroupId,
        now: float,
        base: int | None = None,
        above: tuple[int, int] = (0, 0),
    ) -> str:
        """`recover`: begin a new era of the group on this node. Returns an error text, or "" if it began.

        Without `base` it begins with the log of this replica, including uncommitted entries. With `base`, an
        op that the archive has, it begins with an empty log after that op, and this replica's log is
        dropped. The other replicas drop theirs and join, so choose the replica with the greatest (era,
        log_view, head). `above`: the greatest era and view known anywhere else (other replicas, the
        archive). The new ones are greater, so that no two histories share a number and the archive accepts
        the new primary. The group stays on the nodes of its latest roster. If this node is only wanted
        there, the group goes on where it is wanted.
        """
        self._now = now
        return self.replicas[group].begin_era(now, base, above)

    def set_disk_full(self, full: bool, now: float) -> None:
        """The disk has no room except for view changes, or has room again."""
        self._now = now
        for replica in self.replicas.values():
            replica.set_disk_full(full, now)
