"""What workers and the operator ask of the replicas of a node."""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Grant
from gossip.consensus.replica import Replica


class Requests:
    """The part of `ReplicaHost` that passes it on. Each call is an event with its time."""

    def __init__(self, now: float) -> None:
        self.replicas: dict[GroupId, Replica] = {}
        self._now = now

    def attach(self, group: GroupId, after: int, now: float, state: int | None = None) -> None:
        """Attach a worker, which then receives the entries after op `after`.

        Its state includes op `state` (by default `after`, and never less) and nothing uncommitted. The caller
        must check that the state belongs to the replica's era. Rebase, or Role BACKUP sent to a worker that
        was PRIMARY, detaches the worker again.
        """
        self._now = now
        self.replicas[group].attach(after, after if state is None else state, now)

    def detach(self, group: GroupId, now: float, final_payloads: tuple[bytes, ...] = ()) -> bool:
        """Report that the worker has exited. Returns whether its replica is still the primary, in which case
        `final_payloads` are appended."""
        self._now = now
        return self.replicas[group].detach(now, final_payloads)

    def submit(
        self, group: GroupId, grant: Grant, first_op: int, payloads: tuple[bytes, ...], now: float
    ) -> None:
        """Append the worker's entries, starting at `first_op`. The reply is Committed or Refused."""
        self._now = now
        self.replicas[group].submit(grant, first_op, payloads, now)

    def request_barrier(self, group: GroupId, grant: Grant, token: int, now: float) -> None:
        """Request a quorum check. The reply is BarrierPassed, Refused, or the loss of the grant."""
        self._now = now
        self.replicas[group].request_barrier(grant, token, now)

    def archived(self, group: GroupId, op: int, now: float) -> None:
        """Report that the archive and all gateways have the contents of the entries up to `op` (rule 11)."""
        self._now = now
        self.replicas[group].archived(op, now)

    def resign(self, group: GroupId, target: str | None, now: float) -> str:
        """Start a handoff. Returns an error message, or "" on success."""
        self._now = now
        return self.replicas[group].resign(target, now)

    def drained(self, group: GroupId, grant: Grant, now: float) -> None:
        """Report that a DRAINING worker has nothing left to submit."""
        self._now = now
        self.replicas[group].drained(grant, now)

    def begin_era(
        self,
        group: GroupId,
        now: float,
        base: int | None = None,
        above: tuple[int, int] = (0, 0),
    ) -> str:
        """Start a new era of a group on this node, for `recover`. Returns an error message, or "" on success.

        Without `base`, the era starts with this replica's log, including its uncommitted entries. With
        `base`, an op that the archive has, it starts with an empty log after that op. The other replicas
        discard their logs and join, so choose the replica with the greatest (era, log_view, head).

        `above` is the greatest era and view known to any other replica or the archive. The new ones are
        greater, so that no two histories share a number and the archive accepts the new primary. The group
        stays on the nodes of its latest configuration, or moves to the target nodes if this node is only
        among those.
        """
        self._now = now
        return self.replicas[group].begin_era(now, base, above)

    def set_disk_full(self, full: bool, now: float) -> None:
        """Report that the disk has room only for view changes, or that it has room again."""
        self._now = now
        for replica in self.replicas.values():
            replica.set_disk_full(full, now)
