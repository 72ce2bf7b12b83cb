"""Known bugs of grants, of releasing outputs, and of archiving.

Some are mistakes of the model of a worker beside the core.
"""

from __future__ import annotations

from typing import Any

from connserver.cluster.messages import BarrierPassed
from connserver.protocol.records import replace
from gossip.consensus.replica import Replica
from gossip.consensus.worker_side import WorkerSide
from tests.simulation import archive, workers
from tests.simulation.mutation_table import MUTATIONS, Patch, mutation

# --- workers, reads, the archive ---


@mutation("grant_below_the_snapshot", "a worker executes though its snapshot holds more than the log")
def _() -> list[Patch]:
    original = WorkerSide.attach

    def attach(self: Any, after: int, state: int, now: float) -> None:
        original(self, min(after, self.log.head), min(state, self.log.head), now)

    return [(WorkerSide, "attach", attach)]


@mutation("barrier_of_the_worker_before", "a new worker receives the barriers that the one before requested")
def _() -> list[Patch]:
    original = WorkerSide.forget_worker

    def forget(self: Any) -> None:
        barriers = list(self.barriers)
        original(self)
        self.barriers.extend(barriers)

    return [(WorkerSide, "forget_worker", forget)]


@mutation("execution_before_inherited", "a new primary executes before the inherited entries committed")
def _() -> list[Patch]:
    def may_grant(self: Any) -> bool:
        return self.leads and self.handoff is None and self.worker_op == self.commit

    return [(WorkerSide, "may_grant", may_grant)]


@mutation("stale_grant_accepted", "SUBMIT is taken whatever its grant")
def _() -> list[Patch]:
    original = WorkerSide.refusal

    def refusal(self: Any, grant: Any, first_op: int) -> Any:
        return original(self, self.grant or grant, first_op)

    return [(WorkerSide, "refusal", refusal)]


@mutation("gap_accepted", "SUBMIT is taken wherever it begins")
def _() -> list[Patch]:
    def submit(self: Any, grant: Any, first_op: int, payloads: Any, now: float) -> None:
        self.now = now
        refusal = self.refusal(grant, min(first_op, self.log.head + 1))
        if refusal is None:
            for payload in payloads:
                self._append_own(payload)

    return [(WorkerSide, "submit", submit)]


@mutation("worker_kept", "a worker with uncommitted changes is kept after it lost its grant")
def _() -> list[Patch]:
    def attach_again(self: Any) -> None:
        if self.attached:
            self.unsent, self.outputs, self.reads = [], [], []
            self._attach()

    return [(workers.Worker, "_attach_again", attach_again)]


@mutation("reads_outlive_their_grant", "a read leaves with a barrier of a later grant")
def _() -> list[Patch]:
    original = workers.Worker._attach

    def attach(self: Any) -> None:
        reads = self.reads
        original(self)
        self.reads = reads

    return [(workers.Worker, "_attach", attach)]


@mutation("no_dedup", "nothing is stored about a request that ran")
def _() -> list[Patch]:
    return [(workers.ReplyCache, "known", lambda self, objects, request: None)]


@mutation("reads_without_barrier", "a read leaves when its state is committed")
def _() -> list[Patch]:
    def request_barrier(self: Any, grant: Any, token: int, now: float) -> None:
        self.now = now
        self.send_to_worker(BarrierPassed(grant, token))

    return [(WorkerSide, "request_barrier", request_barrier)]


@mutation("errors_without_barrier", "an error reply leaves at once")
def _() -> list[Patch]:
    original = workers.Worker.request

    def request(self: Any, asked: Any, answer: Any) -> None:
        value = self.objects.get(asked.key, 0)
        refused = asked.kind == "take" and value % 2 == 0
        if self.grant and refused and self.attached and self.node.paused_until <= self.world.now:
            answer(workers.Reply(asked.number, "refused", self.applied, value, self.era))
        else:
            original(self, asked, answer)

    return [(workers.Worker, "request", request)]


@mutation("reads_before_commit", "a read leaves when its barrier passed, committed or not")
def _() -> list[Patch]:
    def may_leave(self: Any, waiting: Any) -> bool:
        return bool(waiting.token <= self.passed if waiting.token else waiting.op <= self.committed)

    return [(workers.Worker, "may_leave", may_leave)]


@mutation("replies_before_commit", "a reply leaves when its op is submitted")
def _() -> list[Patch]:
    return [(workers.Worker, "may_leave", lambda self, waiting: waiting.token <= self.passed)]


@mutation("barrier_reset", "barrier numbers start over in a primary that continues after a restart")
def _() -> list[Patch]:
    def on_prepare_ok(self: Any, sender: str, message: Any) -> None:
        _, number = message.barrier
        original(self, sender, replace(message, barrier=(self.host.generation, number)))

    original = Replica.on_prepare_ok
    resumes = MUTATIONS["primary_resumes"].patches()
    return [*resumes, (Replica, "on_prepare_ok", on_prepare_ok)]


@mutation("archives_uncommitted", "the archive takes what was executed, committed or not")
def _() -> list[Patch]:
    return [(workers.Worker, "archivable_op", lambda self: self.applied)]


@mutation("archive_not_fenced", "the archive takes rows from any view")
def _() -> list[Patch]:
    return [(archive.Archive, "fence", staticmethod(lambda row, era, view, op: True))]
