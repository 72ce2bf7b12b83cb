"""A model of the worker: it executes before the commit, keeps sessions, and archives.

`SessionLogic` decides what to do with a request and what to store about it. `ReplyCache` is the normal one;
`AlwaysRun` is a negative control that stores nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

import msgpack

from connserver.cluster.messages import (
    DRAINING,
    GAP,
    OVERLOADED,
    PRIMARY,
    BarrierPassed,
    Committed,
    Deliver,
    Rebase,
    Refused,
    Role,
)
from connserver.protocol.ids import GroupId
from gossip.consensus.leases import NO_LEASE
from gossip.consensus.protocol import NO_GRANT, RECONFIG_MARKER, Grant, Status
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.worker_side import NO_CHANGE

if TYPE_CHECKING:
    from tests.simulation.machines import Node
    from tests.simulation.world import World

Objects = dict[str, Any]
KEPT = 128
RETRY_S = 0.05
"""The delay before entries that the log did not accept are submitted again."""
SUSPECT = msgpack.packb({"images": {}, "request": None})
NOTHING: dict[str, Any] = {"images": {}, "request": None}


@dataclass(frozen=True, slots=True)
class Request:
    """A client's request. `kind` is add (a write), read, or take (refused unless the value is odd)."""

    session: str
    number: int
    kind: str
    key: str


@dataclass(frozen=True, slots=True)
class Reply:
    """The reply to a request. `op` is the log position of its effect, or of the state that it read."""

    number: int
    outcome: str
    op: int = 0
    value: int = 0
    era: int = 0


class SessionLogic(Protocol):
    """Implements exactly-once execution, using only replicated objects."""

    def known(self, objects: Objects, request: Request) -> Reply | None:
        """Return the stored reply to this request, if it has run."""

    def keep(self, objects: Objects, request: Request, reply: Reply) -> Objects:
        """Return the after-images that store the reply."""


class ReplyCache:
    """Stores the last 128 replies in the session's object."""

    def known(self, objects: Objects, request: Request) -> Reply | None:
        for number, outcome, op, value in objects.get(request.session, ()):
            if number == request.number:
                return Reply(number, outcome, op, value)
        return None

    def keep(self, objects: Objects, request: Request, reply: Reply) -> Objects:
        replies = (*objects.get(request.session, ()), (reply.number, reply.outcome, reply.op, reply.value))
        return {request.session: replies[-KEPT:]}


class AlwaysRun(ReplyCache):
    """Negative control: nothing is stored."""

    def known(self, objects: Objects, request: Request) -> Reply | None:
        return None


def contents(payload: bytes) -> dict[str, Any]:
    """Decode what a worker wrote into an entry. A reconfiguration entry changes no objects."""
    if payload == NO_CHANGE or payload[:1] == RECONFIG_MARKER:
        return NOTHING
    decoded: dict[str, Any] = msgpack.unpackb(payload, use_list=False)
    return decoded


def images_of(payload: bytes) -> Objects:
    """Return an entry's after-images."""
    images: Objects = contents(payload)["images"]
    return images


@dataclass(slots=True)
class Waiting:
    """A reply that must not be sent yet."""

    op: int
    token: int
    leave: Callable[[], None]


class Worker:
    """The worker of one group on one node, across restarts. `run_id` counts its processes."""

    def __init__(self, world: World, node: Node, group: GroupId) -> None:
        self.world, self.node, self.group = world, node, group
        self.logic = world.logic()
        self.run_id = 0
        self.arrival = 0.0
        self.departure = 0.0
        self.deaths = 0
        self.attempt = 0
        self.inbox: deque[Any] = deque()
        self._start()

    # --- start and end ---

    def _start(self) -> None:
        self.run_id += 1
        self.inbox.clear()
        self.objects: Objects = {}
        self.applied = self.committed = 0
        self.attached = False
        self.grant: Grant = NO_GRANT
        self.era = self.view = self.state_era = 0
        self.draining = False
        self.unsent: list[bytes] = []
        self.uncommitted: list[tuple[int, bytes]] = []
        self.outputs: list[Waiting] = []
        self.reads: list[Waiting] = []
        self.token = 0
        self.passed = 0
        self.flush_due = False
        self.history: list[tuple[int, Objects]] = []
        self.archiving = False
        self.broken = False
        self._later(self.world.random.uniform(0.005, 0.04), self._load)

    def kill(self) -> None:
        """Kill the process. The caller starts a new one."""
        self.run_id += 1
        self.inbox.clear()
        self.attached = False
        self.grant = NO_GRANT

    def replace(self, why: str) -> None:
        """Kill the process, report that to the gossip process, and start a new one."""
        self.world.note(f"{self.node.name} g{self.group} worker replaced: {why}")
        self.world.coverage[f"worker_{why}"] += 1
        self.kill()
        self.deaths += 1
        words = (SUSPECT,) if why == "killed" else ()
        self._to_gossip(lambda s, now: s.detach(self.group, now, words))
        self._later(self.world.random.uniform(0.01, 0.1), self._start)

    def gossip_restarted(self) -> None:
        """Attach to the restarted gossip process, unless something uncommitted was executed."""
        self._later(self.world.random.uniform(0.001, 0.05), self._attach_again)

    def _attach_again(self) -> None:
        if self.broken:
            return
        if self.grant and (self.applied != self.committed or self.unsent):
            self.replace("executed_ahead")
        elif self.attached:
            self._attach()

    def _load(self) -> None:
        if self.world.archive.down:
            self._later(0.05, self._load)
            return
        row = self.world.archive.rows[self.group]
        self.objects = dict(row.objects)
        self.applied = self.committed = row.archived_op
        self.state_era = row.era
        self.history = []
        self._attach()

    def _attach(self) -> None:
        self.attached = True
        self.grant = NO_GRANT
        self.draining = False
        self.reads = []  # a barrier of a later grant does not prove that these reads were current
        self.attempt += 1
        state, attempt, run_id = self.committed, self.attempt, self.run_id
        after = max(0, state - self.world.random.choice((0, 0, 3)))

        def attach(replicas: ReplicaHost, now: float) -> None:
            if (attempt, run_id) == (self.attempt, self.run_id):
                self._attach_to(replicas, after, state, now)

        self._to_gossip(attach)

    def _attach_to(self, replicas: ReplicaHost, after: int, state: int, now: float) -> None:
        """Attach to a replica. As in the real shell, the worker's era must match the replica's."""
        replica = replicas.replicas.get(self.group)
        if replica is None:
            return
        if replica.status not in (Status.NORMAL, Status.VIEW_CHANGE) or self.state_era > replica.era:
            self._later(0.05, self._attach)
        elif self.state_era < replica.era or state < replica.log.base:
            self.receive(Rebase(self.group, replica.era, replica.log.base))
        else:
            replicas.attach(self.group, max(after, replica.log.base), now, state)

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        run_id = self.run_id

        def run() -> None:
            if run_id != self.run_id:
                return
            if self.node.paused_until > self.world.now:
                self.world.after(self.node.paused_until - self.world.now + 1e-4, run)
            else:
                action()

        self.world.after(seconds, run)

    # --- to and from gossip ---

    def _to_gossip(self, act: Callable[[ReplicaHost, float], None]) -> None:
        def action(replicas: ReplicaHost, now: float) -> None:
            if self.group in replicas.replicas:  # otherwise the node has been released
                act(replicas, now)

        self.departure = max(self.world.now + self.world.random.uniform(2e-5, 2e-4), self.departure + 1e-6)
        node, run_id = self.node, self.node.run_id
        self.world.after(
            self.departure - self.world.now,
            lambda: self.world.turn(node, run_id if node.run_id == run_id else node.run_id, action),
        )

    def receive(self, message: Any) -> None:
        """Handle the next message from the gossip process."""
        self.arrival = max(self.world.now + self.world.random.uniform(2e-5, 2e-4), self.arrival + 1e-6)
        self.inbox.append(message)
        self._later(self.arrival - self.world.now, self._take_next)

    def _take_next(self) -> None:
        self._take(self.inbox.popleft())  # pauses may delay this, but keep the order

    def _take(self, message: Any) -> None:
        if not self.attached:
            return
        match message:
            case Deliver(_, _, first_op, payloads):
                for op, payload in enumerate(payloads, first_op):
                    self._apply(op, payload)
            case Committed(_, op):
                self.committed = max(self.committed, op)
                self.uncommitted = [entry for entry in self.uncommitted if entry[0] > op]
                self._release()
            case BarrierPassed(_, token):
                self.passed = max(self.passed, token)
                self._release()
            case Role():
                self._take_role(message)
            case Refused(grant, _, reason, head):
                if grant != self.grant:
                    return
                if reason in (GAP, OVERLOADED) and self.committed <= head:
                    self.world.coverage[f"refused_{reason}"] += 1
                    self.unsent = [payload for op, payload in self.uncommitted if op > head]
                    self._later(RETRY_S, self._flush)
                else:
                    self.replace(f"refused_{reason}")
            case Rebase():
                self.replace("rebased")

    def _apply(self, op: int, payload: bytes) -> None:
        if op <= self.applied:
            return
        if self.grant or op != self.applied + 1:
            self.world.checkers.violation(
                f"{self.node.name} g{self.group}: op {op} delivered to a worker at {self.applied}, "
                f"grant {self.grant}"
            )
        images = images_of(payload)
        self.objects.update(images)
        self.history.append((op, images))
        self.applied = self.committed = op

    def _take_role(self, role: Role) -> None:
        if role.role == PRIMARY:
            self.grant, self.era, self.view = Grant(role.grant), role.era, role.view
            self.draining = False
            self.world.checkers.granted(self.group, self.node.name, role, self.applied)
            self._archive_later()
        elif role.role == DRAINING:
            self.draining = True
            self._flush()
            grant = self.grant
            self._to_gossip(lambda s, now: s.drained(self.group, grant, now))
        elif self.grant:
            self._attach_again()
            self.grant = NO_GRANT

    # --- requests ---

    def request(self, request: Request, answer: Callable[[Reply], None]) -> None:
        """Handle a client's request that has arrived at this node."""
        if self.node.paused_until > self.world.now:
            self._later(0.0, lambda: self.request(request, answer))
            return
        if not self.grant or self.draining or not self.attached:
            answer(Reply(request.number, "not_primary"))
            return
        known = self.logic.known(self.objects, request)
        if known is not None:
            self.world.coverage["known_requests"] += 1
            again = replace(known, era=self.era)
            self.outputs.append(Waiting(known.op, 0, lambda: answer(again)))
            self._release()
            return
        value = self.objects.get(request.key, 0)
        if request.kind == "read" or (request.kind == "take" and value % 2 == 0):
            outcome = "read" if request.kind == "read" else "refused"
            reply = Reply(request.number, outcome, self.applied, value, self.era)
            self.reads.append(Waiting(self.applied, self.token + 1, lambda: answer(reply)))
        else:
            self._execute(request, value + 1, answer)
        if not self.flush_due:
            self.flush_due = True
            self._later(self.world.random.uniform(1e-4, 1e-3), self._flush)

    def _execute(self, request: Request, value: int, answer: Callable[[Reply], None]) -> None:
        op = self.applied + 1
        reply = Reply(request.number, "done", op, value, self.era)
        images = {request.key: value, **self.logic.keep(self.objects, request, reply)}
        self.objects.update(images)
        self.history.append((op, images))
        self.applied = op
        payload = msgpack.packb({"images": images, "request": (request.session, request.number)})
        self.unsent.append(payload)
        self.uncommitted.append((op, payload))
        self.outputs.append(Waiting(op, 0, lambda: answer(reply)))

    def _flush(self) -> None:
        self.flush_due = False
        if not self.grant:
            return
        grant, payloads = self.grant, tuple(self.unsent)
        first = self.applied - len(payloads) + 1
        self.unsent = []
        if payloads:
            self._to_gossip(lambda s, now: s.submit(self.group, grant, first, payloads, now))
            if self.world.random.random() < 0.02:  # sent again: idempotent
                self._to_gossip(lambda s, now: s.submit(self.group, grant, first, payloads, now))
        if self.has_lease():
            self.world.coverage["reads_by_lease"] += 1
            for read in self.reads:
                if read.token > self.token:
                    read.token = 0
            self._release()
        if any(read.token > self.token for read in self.reads):
            self.token += 1
            token = self.token
            self._to_gossip(lambda s, now: s.request_barrier(self.group, grant, token, now))

    def has_lease(self) -> bool:
        """Check the read lease (rule 12). Call this after executing the reads."""
        lease = self.node.leases.get(self.group, NO_LEASE)
        return lease.grant == self.grant and self.world.boot_clock(self.node) < lease.until

    def may_leave(self, waiting: Waiting) -> bool:
        """Return whether a reply may be sent (rule 6)."""
        return waiting.op <= self.committed and (waiting.token <= self.passed)

    def _release(self) -> None:
        for name in ("outputs", "reads"):
            items: list[Waiting] = getattr(self, name)
            for item in items:
                if self.may_leave(item):
                    item.leave()
            setattr(self, name, [item for item in items if not self.may_leave(item)])

    # --- archiving ---

    def _archive_later(self) -> None:
        if not self.archiving:
            self.archiving = True
            self._later(self.world.random.uniform(0.03, 0.08), self._archive)

    def archivable_op(self) -> int:
        """Return the last op that may be archived, which must be committed."""
        return self.committed

    def _archive(self) -> None:
        self.archiving = False
        if not self.grant:
            return
        self._archive_later()
        archive = self.world.archive
        row = archive.rows[self.group]
        op, era, view = self.archivable_op(), self.era, self.view
        if archive.down or op <= row.archived_op:
            return
        images: Objects = {}
        for at, changed in self.history:
            if row.archived_op < at <= op:
                images.update(changed)
        slow = self.world.random.random() < 0.1
        delay = self.world.random.uniform(0.3, 2.0) if slow else self.world.random.uniform(0.001, 0.02)

        def finish() -> None:  # a COMMIT in flight succeeds even if the worker is dead
            if not archive.down and archive.commit(self.group, era, view, op, images):
                self.history = [item for item in self.history if item[0] > op - 1_000]
                self._to_gossip(lambda s, now: s.archived(self.group, op, now))

        self.world.after(delay, finish)

    @property
    def serving(self) -> bool:
        """Whether this is a serving primary, which nemeses look for."""
        replica = self.node.set.replicas.get(self.group) if self.node.set else None
        return bool(self.grant) and replica is not None and replica.status is Status.NORMAL
