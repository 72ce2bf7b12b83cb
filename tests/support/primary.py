"""A primary worker for tests: the shipped Primary with a simple loop, log and archive."""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from connserver.cluster.activity_page import ActivityWriter
from connserver.cluster.codec import decode
from connserver.cluster.messages import (
    AdminReply,
    Cause,
    Entry,
    Image,
    OpenStream,
    OutputKind,
    Outputs,
    RequestKind,
    Requests,
    StreamAck,
)
from connserver.plugin import Context, Object, Plugin
from connserver.protocol.ids import even_groups, named_id
from connserver.protocol.model import unpack
from partition.features.dispatcher import Dispatcher, Observer
from partition.features.host import NO_HOST
from partition.group import Group
from partition.kernel.handlers.deadline import Deadline
from partition.kernel.suspects import Suspects
from partition.loading.assembly import assemble
from partition.objects.groups import known_groups
from partition.objects.store import Store
from partition.serving.backup import Backup
from partition.serving.inbound_streams import InboundStreams
from partition.serving.intake import Intake
from partition.serving.primary import Primary
from partition.serving.quarantine import Quarantine
from partition.serving.retained_outputs import Receipts
from tests.support.shards import as_gateway

GRANT, VIEW = 9, 4

counting = Plugin("counting", version="1.0.0")


@counting.kind("counter")
class Counter(Object):
    value: int = 0


@counting.method("count.new")
def new(ctx: Context, me: Object) -> dict[str, Any]:
    return {"oid": ctx.objects.create(Counter, near=me).ref}


@counting.method("count.fail")
def fail(ctx: Context, me: Object) -> None:
    raise RuntimeError


@counting.internal
def note(ctx: Context, me: Object, text: str) -> None:
    ctx.objects.create(Counter, near=me, value=len(text))


@counting.method("count.elsewhere")
def elsewhere(ctx: Context, me: Object, name: str) -> None:
    ctx.call(ctx.objects.user(name), note, text="hello")


class Loop:
    """An event loop whose time passes only in `run`."""

    def __init__(self) -> None:
        self.now = 100.0
        self._queue: list[tuple[float, int, Callable[[], object]]] = []
        self._count = count()
        self._cancelled: set[int] = set()

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Callable[[], object]) -> Handle:
        return self.call_later(0.0, callback)

    def call_later(self, delay: float, callback: Callable[[], object]) -> Handle:
        number = next(self._count)
        heapq.heappush(self._queue, (self.now + delay, number, callback))
        return Handle(self._cancelled, number)

    def run(self, seconds: float = 0.002) -> None:
        """Let so much time pass."""
        until = self.now + seconds
        while self._queue and self._queue[0][0] <= until:
            due, number, callback = heapq.heappop(self._queue)
            self.now = max(self.now, due)
            if number not in self._cancelled:
                callback()
        self.now = max(self.now, until)  # a callback can take time


class Handle:
    def __init__(self, cancelled: set[int], number: int) -> None:
        self._cancelled, self._number = cancelled, number

    def cancel(self) -> None:
        self._cancelled.add(self._number)


class Log:
    """The calls of the worker to its log, by kind."""

    def __init__(self) -> None:
        self.submits: list[tuple[int, list[bytes]]] = []
        self.barriers: list[int] = []
        self.drains = 0
        self.archives: list[int] = []
        self.replies: list[AdminReply] = []

    def submit(self, first_op: int, payloads: list[bytes]) -> None:
        self.submits.append((first_op, payloads))

    def request_barrier(self, token: int) -> None:
        self.barriers.append(token)

    def drained(self) -> None:
        self.drains += 1

    def archived(self, op: int) -> None:
        self.archives.append(op)

    def reply(self, reply: AdminReply) -> None:
        self.replies.append(reply)

    @property
    def entries(self) -> list[Entry]:
        """All entries that were submitted."""
        return [decode(payload) for _, payloads in self.submits for payload in payloads]


class Archive:
    """The operations that were added to the archive."""

    def __init__(self, archived_op: int = 0) -> None:
        self.archived_op = archived_op
        self.ops: list[int] = []
        self.whole: list[tuple[int, int]] = []
        self.causes: list[list[Cause] | None] = []

    def add(self, op: int, images: Sequence[Image], causes: list[Cause] | None = None) -> None:
        assert not self.ops or op == self.ops[-1] + 1
        self.ops.append(op)
        self.causes.append(causes)

    def add_causes(self, op: int, kinds: set[str], causes: list[Cause] | None) -> None:
        pass

    def readd_all(self, op: int, images: Sequence[Image]) -> None:
        assert not self.ops or op == self.ops[-1]
        self.whole.append((op, len(list(images))))


class PrimaryHarness:
    """The primary of group 0 of `groups`; its state begins after op 10."""

    def __init__(
        self,
        folder: Path,
        *,
        groups: int = 1,
        backup: Backup | None = None,
        plugin: Plugin = counting,
        digests: dict[str, str] | None = None,
    ) -> None:
        self.loop, self.log, self.archive = Loop(), Log(), Archive()
        self.backup = backup or Backup(Store(), 0, 1, 10, self.archive)
        self.sent: list[tuple[bytes, Any]] = []
        self.delivered: list[dict[int, list[tuple[int, bytes]]]] = []
        self.groups = groups
        self.reading: list[bool] = []
        self.has_lease = False
        self.note = ActivityWriter(folder / "w-0.running")
        suspects = Suspects(self.backup.store)
        self.quarantine = Quarantine(
            lambda: self.group,
            self.note,
            suspects,
            lambda text, incident: incident or "n1-q1",
            1000.0,
            digests,
        )
        dispatcher = Dispatcher(
            self.backup.store,
            assemble([plugin]),
            random=random.Random(1),
            on_incident=lambda number, text: None,
            clock=self.loop.time,
            observer=Observer(hang_guard=self.quarantine),
        )
        self.group = Group(
            group=0,
            groups=known_groups(self.backup.store, even_groups(groups)),
            store=self.backup.store,
            dispatcher=dispatcher,
            secret=lambda: "secret",
            resume_window_s=120.0,
            open_rooms=True,
            login_by_plugin=True,
            background=lambda work, caller: None,
            host=replace(
                NO_HOST,
                crash_guard=self.quarantine,
                stopwatch=self.loop.time,
                end_large_turn=lambda: self.worker.end_large_turn(),
                uncommitted_bytes=lambda: self.worker.queue.bytes,
            ),
        )
        if backup is not None:
            self.loop.now += 1  # a successor starts later
        self.group.set_time(1000.0 + self.loop.now)
        self.group.load()
        receipts = Receipts(self.backup.retained)
        self.worker = Primary(
            self.loop,
            group=self.group,
            streams=InboundStreams(
                GRANT,
                lambda identity, data: self.sent.append((identity, decode(data))),
                receipts.received,
                lambda: self.group.splitter.known,
            ),
            view=VIEW,
            applied=self.backup.applied,
            archive=self.archive,
            intake=Intake(
                self.group,
                self.note,
                self.quarantine,
                Deadline(60.0, lambda: False),
                lambda: 1000.0 + self.loop.now,
                self.loop.time,
            ),
            log=self.log,
            retained=self.backup.retained,
            receipts=receipts,
            set_reading=self.reading.append,
            deliver=self.delivered.append,
            has_lease=lambda: self.has_lease,
        )
        self._numbers: dict[bytes, int] = {}
        self._sequences = count(1)

    # --- what a gateway does ---

    def open(self, boot: int = 70, received: int = 0, identity: bytes = b"gw", attempt: int = 0) -> None:
        """Open a stream."""
        self._numbers[identity] = 0
        self.worker.receive(identity, OpenStream("gw-n1-0", boot, GRANT, received, attempt=attempt))
        self.loop.run()

    def send(
        self, kind: RequestKind, body: dict[str, Any], connection: int = 1, identity: bytes = b"gw"
    ) -> int:
        """Send one item; returns its sequence."""
        sequence = next(self._sequences)
        self.repeat(kind, body, sequence, connection, identity)
        return sequence

    def repeat(
        self, kind: RequestKind, body: dict[str, Any], sequence: int, connection: int, identity: bytes = b"gw"
    ) -> None:
        """Send the same item again, as on a new stream."""
        self._numbers[identity] += 1
        requests = Requests(
            GRANT,
            self._numbers[identity],
            0,
            [connection],
            [int(kind)],
            [sequence],
            [as_gateway(kind, body, connection)],
        )
        self.worker.receive(identity, requests)
        self.loop.run()

    def call(self, msg: str, connection: int = 1, **fields: Any) -> int:
        """A client's call."""
        return self.send(RequestKind.CALL, {"msg": msg, **fields}, connection)

    def login(self, user: str = "ann", connection: int = 1) -> int:
        """Log in and commit."""
        body = {"user": user, "roles": [], "encoding": 3, "message": {"msg": "login", "id": 0}}
        sequence = self.send(RequestKind.LOGIN, body, connection)
        self.commit()
        self.taken()
        return sequence

    def ack(self, number: int, identity: bytes = b"gw") -> None:
        """The gateway acknowledges its outputs up to this number."""
        self.worker.receive(identity, StreamAck(GRANT, number))

    def taken(self) -> list[tuple[bytes, Any]]:
        """The messages to streams since the last call."""
        sent, self.sent = self.sent, []
        return sent

    def outputs(self) -> list[Outputs]:
        """The outputs since the last call."""
        return [message for _, message in self.taken() if isinstance(message, Outputs)]

    def replies(self) -> list[tuple[int, int]]:
        """(sequence, status) of the replies since the last call."""
        return [
            (answer, unpack(body)["status"])  # type: ignore[misc]
            for one in self.outputs()
            for kind, answer, body in zip(one.kinds, one.answers, one.bodies, strict=True)
            if kind == OutputKind.REPLY
        ]

    def commit(self) -> int:
        """Commit everything that was executed, with what was gathered meanwhile."""
        self.worker.committed(self.worker.queue.head)
        self.loop.run()
        while self.group.turn.has_changes or not self.worker.queue.all_committed:
            self.worker.committed(self.worker.queue.head)
            self.loop.run()
        self.check()
        return self.worker.queue.commit

    def pass_barrier(self) -> None:
        """Let the last requested barrier pass."""
        self.worker.barrier_passed(self.log.barriers[-1])
        self.loop.run()
        self.check()

    def check(self) -> None:
        """Check all invariants."""
        self.worker.queue.check_invariants()
        self.worker._requests.check_invariants()
        self.backup.retained.check_invariants()
        self.group.check_invariants()


def name_in(group: int, groups: int) -> str:
    """A name of a user of this group."""
    return next(
        name
        for name in (f"user{number}" for number in count())
        if even_groups(groups).of(named_id("user", name)) == group
    )
