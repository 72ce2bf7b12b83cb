"""Black-box checks of the protocol's guarantees, independent of how the replication core works."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from connserver.cluster.messages import Role
from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import RECONFIG_MARKER, Status
from gossip.consensus.replica_log import ReplicaLog
from gossip.wal.encoding import restore
from tests.simulation.workers import contents, images_of

if TYPE_CHECKING:
    from tests.simulation.clients import Client
    from tests.simulation.machines import Node
    from tests.simulation.world import World


class Violation(AssertionError):
    """A guarantee of the protocol was broken."""


@dataclass(slots=True)
class Finished:
    """A request as its client saw it."""

    session: str
    number: int
    kind: str
    key: str
    group: GroupId
    start: float
    end: float
    outcome: str
    op: int
    value: int
    era: int


@dataclass(frozen=True, slots=True)
class NewEra:
    """An era that `recover` began. It inherits the entries of earlier eras up to op `kept`."""

    era: int
    kept: int


def has_on_disk(node: Node, group: GroupId, op: int, content: tuple[int, int, bytes]) -> bool:
    """Return whether the log on a node's disk contains this entry, or has truncated it as archived."""
    stored = restore([(1, node.disk.data)]).node.groups.get(group) if node.disk.data else None
    if stored is None or op <= stored.base:
        return stored is not None and stored.base > 0
    entry = stored.entries.get(op)
    return entry is not None and (entry.view, entry.crc, entry.payload) == content


class Checkers:
    """Records the history, and raises Violation as soon as one is detectable."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.truth: dict[GroupId, dict[int, tuple[int, int, bytes]]] = {g: {} for g in world.placements}
        self._states: dict[GroupId, list[dict[str, Any]]] = {g: [{}] for g in world.placements}
        self._seen: dict[tuple[str, int, GroupId, int], int] = {}
        self._primaries: dict[tuple[GroupId, int, int], str] = {}
        self.finished: list[Finished] = []
        self._commit_views: dict[GroupId, tuple[int, int]] = {}
        self.eras: dict[GroupId, list[NewEra]] = {g: [NewEra(1, 0)] for g in world.placements}

    def violation(self, text: str) -> None:
        raise Violation(text)

    # --- while it runs ---

    def after_turn(self, node: Node) -> None:
        """Check that the committed prefixes of all replicas are equal."""
        assert node.set is not None
        for group, replica in node.set.replicas.items():
            if replica.era < self.eras[group][-1].era:
                continue  # its era is over
            key = (node.name, node.run_id, group, replica.era)
            seen = max(self._seen.get(key, 0), replica.log.base)
            if replica.commit <= seen:
                continue
            truth = self.truth[group]
            for op in range(seen + 1, replica.commit + 1):
                entry = replica.log.entry(op)
                content = (entry.view, entry.crc, entry.payload)
                before = truth.setdefault(op, content)
                if before != content:
                    self.violation(
                        f"g{group} op {op}: {node.name} committed that of view {entry.view}, "
                        f"before it was that of view {before[0]}"
                    )
            self._seen[key] = replica.commit
            known = self._commit_views.get(group, (0, 0))
            self._commit_views[group] = max(known, (replica.era, replica.view))

    def committing_primary(self, group: GroupId, era: int, view: int, node: str) -> None:
        """Check that at most one node commits in each (era, view)."""
        known = self._primaries.setdefault((group, era, view), node)
        if known != node:
            self.violation(f"g{group} view {view}: both {known} and {node} commit")

    def granted(self, group: GroupId, node: str, role: Role, applied: int) -> None:
        """Check that a new primary has applied all committed entries, so that nothing runs twice."""
        most = max(self.truth[group], default=0)
        if applied < most and self._commit_views[group] <= (
            role.era,
            role.view,
        ):  # otherwise the Role is outdated
            self.violation(
                f"g{group}: {node} may execute in view {role.view} at op {applied}, committed is {most}"
            )

    def state_at(self, group: GroupId, op: int) -> dict[str, Any]:
        """Return the objects after the first `op` committed entries."""
        states, truth = self._states[group], self.truth[group]
        while len(states) <= op:
            entry = truth.get(len(states))
            if entry is None:
                self.violation(f"g{group}: the state after op {op} is not committed")
            assert entry is not None
            states.append({**states[-1], **images_of(entry[2])})
        return states[op]

    def archived(self, group: GroupId, op: int, objects: dict[str, Any]) -> None:
        """Check that the archive equals the committed state."""
        if self.state_at(group, op) != objects:
            self.violation(f"g{group}: the archive at op {op} is not the committed state")

    def era_begun(self, group: GroupId, era: int, log: ReplicaLog, archived_op: int) -> int:
        """Drop the committed entries that the log of a new era lacks, and return their number.

        Archived entries must survive. An uncommitted entry may become part of the era, since its client is
        still waiting.
        """
        truth = self.truth[group]
        most = kept = max(truth, default=0)
        for op in range(log.base + 1, most + 1):
            entry = log.entry(op) if op <= log.head else None
            if entry is None or (entry.view, entry.crc, entry.payload) != truth[op]:
                kept = op - 1
                break
        if kept < archived_op:
            self.violation(f"g{group}: era {era} keeps {kept} ops, the archive has {archived_op}")
        for op in range(kept + 1, most + 1):
            del truth[op]
        del self._states[group][kept + 1 :]
        self.eras[group].append(NewEra(era, kept))
        return most - kept

    def given_up(self, item: Finished) -> bool:
        """Return whether a new era has dropped the result that the client saw."""
        return any(item.era < begun.era and item.op > begun.kept for begun in self.eras[item.group])

    def check_copies(self) -> None:
        """Check that each recently committed entry is on two disks, while the group has three replicas."""
        world = self._world
        if world.operated or any(node.lost_disk for node in world.nodes.values()):
            return
        for group, truth in self.truth.items():
            if len(world.config(group)) == 1 or world.is_single(group):
                continue
            ops = [op for op, (_, _, payload) in truth.items() if payload[:1] != RECONFIG_MARKER]
            for op in sorted(ops)[-3:]:
                content = truth[op]
                copies = [node.name for node in world.nodes.values() if has_on_disk(node, group, op, content)]
                if len(copies) < 2:
                    self.violation(f"g{group} op {op} of {max(truth)} is only on the disk of {copies}")

    # --- at the end ---

    def check_history(self) -> None:
        """Check that each acknowledged request ran once at its op, and that the history is linearizable."""
        for group in self._world.placements:
            places = self._request_places(group)
            items = [item for item in self.finished if item.group == group and not self.given_up(item)]
            for item in items:
                self._check_reply(item, places)
            self._check_order(items)

    def _request_places(self, group: GroupId) -> dict[tuple[str, int], list[int]]:
        places: dict[tuple[str, int], list[int]] = {}
        for op, (_, _, payload) in sorted(self.truth[group].items()):
            request = contents(payload)["request"]
            if request is not None:
                places.setdefault(request, []).append(op)
        for request, ops in places.items():
            if len(ops) > 1:
                self.violation(f"g{group}: request {request} ran at ops {ops}")
        return places

    def _check_reply(self, item: Finished, places: dict[tuple[str, int], list[int]]) -> None:
        positions = places.get((item.session, item.number), [])
        if item.outcome == "done" and positions != [item.op]:
            self.violation(f"{item}: acked at op {item.op}, in the log at {positions}")
        if item.outcome in ("read", "refused") and item.op not in self.truth[item.group] and item.op:
            self.violation(f"{item}: read a state that never was")
        if self.state_at(item.group, item.op).get(item.key, 0) != item.value:
            self.violation(f"{item}: not the value after op {item.op}")

    def _check_order(self, items: list[Finished]) -> None:
        highest, done = 0, sorted(items, key=lambda item: item.end)
        at = 0
        for item in sorted(items, key=lambda item: item.start):
            while done[at].end < item.start:
                highest = max(highest, done[at].op)
                at += 1
            if item.op < highest or (item.outcome == "done" and item.op == highest and highest):
                self.violation(f"{item}: began after a reply that showed op {highest}")

    def check_converged(self) -> None:
        """Check that after healing the target nodes have equal, fully committed, NORMAL replicas."""
        for group, target in self._world.placements.items():
            logs = []
            for node in self._world.nodes.values():
                assert node.set is not None
                if node.name not in target and group in node.set.replicas:
                    self.violation(f"{node.name} still has a replica of g{group}, which is to be on {target}")
                if node.name not in target:
                    continue
                if group not in node.set.replicas:
                    self.violation(f"{node.name} has no replica of g{group}")
                replica = node.set.replicas[group]
                if replica.placement != target:
                    self.violation(f"{node.name} has g{group} on {replica.placement}, and not on {target}")
                if replica.status is not Status.NORMAL:
                    self.violation(f"{node.name} g{group} is {replica.status.value} after healing")
                logs.append((replica.view, replica.log.head, replica.commit, replica.log.head_view))
            if len(set(logs)) != 1 or logs[0][1] != logs[0][2]:
                self.violation(f"g{group} did not converge: {logs}")
            self._check_workers(group)

    def _check_workers(self, group: GroupId) -> None:
        op = max(self.truth[group], default=0)
        for node in self._world.nodes.values():
            worker = node.workers.get(group)
            if (
                worker is not None
                and worker.attached
                and (worker.applied, worker.objects) != (op, self.state_at(group, op))
            ):
                self.violation(f"{node.name} g{group}: worker at {worker.applied} differs from op {op}")

    def check_finished(self, clients: list[Client]) -> None:
        """Check that every client has received all its replies."""
        for client in clients:
            if not client.done:
                self.violation(f"{client.session} still waits for {sorted(client.waiting)}")
