"""Durable jobs: background work that is stored with the changes of the callback that starts it.

A job is a system object in that callback's partition. Its result is an ordinary `Return` to an ordinary
continuation. The queues hold only IDs, and are rebuilt from the objects after a failover, split or reload.

Invariants:

* An attempt begins only after the entry that records it has committed.
* The result is sent in the entry that deletes the job, so `then` runs once. A parked job has no result yet.
"""

from __future__ import annotations

import heapq
import sys
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable
from functools import partial
from math import inf
from typing import ClassVar, Final

from connserver.cluster.admin_api.objects import JobRow, ParkedCall
from connserver.errors import ClientError, Refused
from connserver.limits import JOB_BACKOFF_S, JOB_INTERRUPTIONS
from connserver.plugin.providers import ISOLATED, is_isolated
from connserver.plugin.results import Result
from connserver.protocol.ids import format_oid
from connserver.protocol.records import Record, replace
from connserver.telemetry.lines import scrub
from connserver.util.backoff import Backoff
from partition.declared.plugin_table import PluginTable
from partition.features.background.fair_queue import FairQueue
from partition.features.core import Core
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.arguments import JOB_ID
from partition.kernel.handlers.effects import Background, Outcome, StartJob
from partition.kernel.handlers.http_results import is_body
from partition.kernel.handlers.methods import DurableFunction
from partition.kernel.system_objects import Fields, StoredRecord
from partition.kernel.turn import TURN_BYTES
from partition.kernel.waiting.work import Failure, Work
from partition.messages.callers import Caller
from partition.messages.operations import CallObject, Refusal, Return, error_of
from partition.messages.pending_requests import PendingRequest
from partition.objects.schema.masking import JOB

JITTER: Final = 0.5
"""A delay is shortened at random by up to this share, so that jobs which failed together retry apart."""

STARTS_PER_EVENT: Final = 256
"""How many jobs of a queue one event examines. After a reload, thousands may be unable to run."""

QueueKey = tuple[str, int]
"""The name of a queue, and its number of threads."""

SUSPECTS: Final = ("", 1)
"""The queue of jobs that keep losing their workers. They run alone, so that only the culprit is parked."""


class JobState(StoredRecord, kw_only=True):
    """The fields of a job that scheduling needs. Reading only these keeps a failover short.

    * `owner`: the user whose erasure cancels the job, or 0.
    * `due`: the earliest time of the next attempt, in Unix seconds. `delay_s` limits the wait if the clock
      has been set back.
    * `starts`: how many attempts have begun since one last ended. More than one means lost workers.
    * `parked`: the error because of which the job waits for an operator.
    """

    KIND: ClassVar[str] = JOB

    function: str
    caller: Caller
    owner: int = 0
    due: float = 0.0
    delay_s: float = 0.0
    starts: int = 0
    parked: Refusal | None = None


class Job(JobState, kw_only=True):
    """A stored job. `continuation` is 0 if nothing awaits its result, and `origin` if it had no `me`."""

    KIND: ClassVar[str] = JOB

    arguments: Fields
    origin: int = 0
    then: str = ""
    continuation: int = 0
    failures: int = 0


class _JobId(Record):
    job_id: str


class _ListedJob(JobState, kw_only=True):
    """A job without the game's arguments, which can be large and are hidden from operators."""

    arguments: _JobId


def _queue_of(function: DurableFunction) -> QueueKey:
    return function.queue or function.name, function.threads


def _queues(plugins: PluginTable) -> dict[str, QueueKey]:
    functions = plugins.backgrounds.values()
    return {each.name: _queue_of(each) for each in functions if isinstance(each, DurableFunction)}


class Jobs:
    """Stores, schedules and retries a group's jobs. `submit` runs an attempt, which ends in `finish`."""

    def __init__(self, core: Core, submit: Callable[[Background, Caller], None]) -> None:
        self._retries = core.executor.retries
        self._core = core
        self._objects = core.objects
        self._submit = submit
        self._delayed: list[tuple[float, int]] = []
        """A heap of (world time, ID). World time does not follow corrections of the clock."""
        self._ready: dict[QueueKey, FairQueue[int]] = {}
        self._queued_at = OrderedDict[int, float]()
        """The world time at which each job joined `_ready`, which also has the IDs of cancelled jobs."""
        self._retrying: set[int] = set()
        """The jobs in `_delayed` that have not been cancelled."""
        self._by_owner = defaultdict[int, set[int]](set)
        """All stored jobs. Guests expire by the thousand, so an erasure must not read the whole backlog."""
        self._running: dict[int, QueueKey] = {}
        self._busy_threads: Counter[QueueKey] = Counter()
        core.outcomes.handle(StartJob, self._add)

    def load(self) -> None:
        """Schedule the stored jobs that are not running."""
        self._delayed = []
        self._ready = {}
        self._queued_at.clear()
        self._retrying.clear()
        for oid, job in self._objects.all(JobState):
            self._retries.forget(oid)
            if oid in self._running:
                continue
            if job.starts > 1:
                # It may be what crashes the workers, so let players in first.
                self._schedule(oid, replace(job, due=inf, delay_s=self._backoff(1.0, job.starts)))
            else:
                self._schedule(oid, job)
        self._start_ready()

    def plugins_changed(self, former: PluginTable) -> None:
        """Follow a reload. Unless it has changed the queues, the waiting jobs need not be read."""
        if _queues(former) != _queues(self._core.dispatcher.plugins):
            self.load()
            return
        for entry in self._retries.of_target(0):
            if isinstance(entry.work, _ParkedJob) and entry.failure.error.error == "bad_argument":
                self._retries.forget(entry.work.key)
                self._schedule(entry.work.key, self.read(entry.work.key))
        self._start_ready()

    def _add(self, effect: StartJob, caller: Caller, request: PendingRequest | None) -> None:
        question = request if effect.deferred else None
        job = Job(
            function=effect.function,
            arguments=effect.arguments,
            caller=caller,
            owner=effect.owner,
            origin=effect.origin,
            then=effect.then,
            continuation=self._core.calls.wait(
                effect.origin, effect.then, effect.arguments, caller, question
            ),
        )
        self._store(self._objects.allocate(effect.partition), job)
        if is_isolated():
            self._notify_parked(job, Refusal("plugin_error", ISOLATED, code="parked"))
        self._start_ready()

    # --- scheduling ---

    def _store(self, oid: int, job: Job) -> None:
        self._objects.put(oid, job)
        self._schedule(oid, job)

    def _function(self, job: JobState) -> DurableFunction | None:
        function = self._core.dispatcher.plugins.backgrounds.get(job.function)
        return function if isinstance(function, DurableFunction) else None

    def _schedule(self, oid: int, job: JobState) -> None:
        self._by_owner[job.owner].add(oid)
        if job.parked is not None:
            self._list_as_parked(oid, job, job.parked)
            return
        if is_isolated():
            # This is not stored, so the job runs by itself if the copy becomes production.
            self._list_as_parked(oid, job, Refusal("refused", ISOLATED))
            return
        function = self._function(job)
        if function is None:
            reason = f"no attached plugin has the durable background function {job.function}"
            self._list_as_parked(oid, job, Refusal("unknown_method", reason))
            return
        wait_s = min(job.due - self._core.turn.now, job.delay_s)
        if wait_s > 0:
            heapq.heappush(self._delayed, (self._core.turn.world_time + wait_s, oid))
            self._retrying.add(oid)
            return
        key = SUSPECTS if job.starts > 2 else _queue_of(function)
        self._ready.setdefault(key, FairQueue(sys.maxsize)).push("", job.caller.user, oid)
        self._queued_at[oid] = self._core.turn.world_time

    def next_due(self) -> float:
        """When `run` is needed."""
        if self._ready and any(map(self._can_start, self._ready)):
            return 0.0
        return self._delayed[0][0] - self._core.dispatcher.world_offset if self._delayed else inf

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Queue the jobs whose delay has passed."""
        while self._delayed and self._delayed[0][0] <= self._core.turn.world_time and has_time_left():
            _, oid = heapq.heappop(self._delayed)
            self._retrying.discard(oid)
            if (job := self._objects.get(oid, JobState)) is not None:
                self._schedule(oid, replace(job, due=0.0))
        self._start_ready()

    def _can_start(self, key: QueueKey) -> bool:
        _, threads = key
        return bool(self._ready[key]) and self._busy_threads[key] < threads

    def _start_ready(self) -> None:
        for key, queue in self._ready.items():
            for _ in range(STARTS_PER_EVENT):
                if not self._can_start(key) or self._core.turn.size > TURN_BYTES:
                    break
                self._start(queue.pop(), key)

    def _start(self, oid: int, key: QueueKey) -> None:
        self._queued_at.pop(oid, None)
        job = self._objects.get(oid, Job)
        if job is None:  # cancelled while it waited
            return
        function = self._function(job)
        assert function is not None, "a change of plugins rebuilds the queues"
        if not function.signature.fits(job.arguments):
            reason = f"the stored arguments do not fit the parameters of {job.function}"
            self._list_as_parked(oid, job, Refusal("bad_argument", reason))
            return
        if job.starts >= JOB_INTERRUPTIONS:
            reason = f"{job.function} was running when its worker stopped, {job.starts} times in a row"
            self._park(oid, job, ClientError("quarantined", reason))
            return
        self._running[oid] = key
        self._busy_threads[key] += 1
        self._objects.put(oid, replace(job, starts=job.starts + 1))
        arguments = function.signature.translated(job.arguments)  # a job process has no migrations
        work = Background(oid=job.origin, function=job.function, arguments=arguments, then="", job=oid)
        self._core.turn.after_commit(partial(self._submit, work, job.caller))

    def _backoff(self, first_s: float, attempt: int) -> float:
        share = 1 - JITTER * self._core.dispatcher.random.random()
        return share * Backoff(first_s, JOB_BACKOFF_S).delay(attempt)

    # --- results ---

    def finish(self, oid: int, result: Result) -> None:
        """Handle the end of an attempt."""
        queue = self._running.pop(oid)
        self._busy_threads[queue] -= 1
        if (job := self._objects.get(oid, Job)) is not None:
            error = result.failure()
            if error is None or (error.error == "refused" and error.retry_after_ms is None):
                self._complete(oid, job, result)
                if error is not None and not job.continuation:
                    self._list_refusal(job, error)
            else:
                self._fail(oid, replace(job, starts=0), error)
        self._start_ready()

    def _list_refusal(self, job: Job, error: ClientError) -> None:
        lost = CallObject(
            target=job.origin, method=job.function, arguments=job.arguments, caller=job.caller, continuation=0
        )
        self._core.executor.list_refusal(lost, Outcome(error=error), "job")

    def _fail(self, oid: int, job: Job, error: ClientError) -> None:
        function = self._function(job)
        if function is None or not function.signature.fits(job.arguments):
            # The plugin was reloaded after the attempt had been scheduled, so the function may not have run.
            self._store(oid, job)
        elif error.error == "quarantined":
            self._park(oid, job, error)
        elif job.failures < function.policy.retries:
            backoff_s = self._backoff(function.policy.backoff_s, job.failures + 1)
            delay_s = max(backoff_s, (error.retry_after_ms or 0) / 1000)
            due = self._core.turn.now + delay_s
            self._store(oid, replace(job, failures=job.failures + 1, due=due, delay_s=delay_s))
        elif function.policy.park or not job.continuation:
            self._park(oid, job, error)
        else:
            self._complete(oid, job, Result.of(None, error))

    def _complete(self, oid: int, job: Job, result: Result) -> None:
        self._retries.forget(oid)
        self._queued_at.pop(oid, None)
        self._retrying.discard(oid)
        self._by_owner[job.owner].discard(oid)
        if not self._by_owner[job.owner]:
            del self._by_owner[job.owner]
        self._objects.delete(oid, Job.KIND)
        if not job.continuation:
            return
        value, error = result.value, result.failure()
        if not job.then:
            reply = self._core.dispatcher.returned(job.function, result, job.caller)
            value, error = reply.result, reply.error
        returned = Return(job.continuation, value, Refusal.of(error), job.caller.http and is_body(value))
        self._core.router.send(job.continuation, returned)

    def _park(self, oid: int, job: Job, error: ClientError) -> None:
        error.reason = scrub(error.reason)
        if error.code:
            error.code = scrub(error.code)
        self._store(oid, replace(job, parked=Refusal.of(error)))
        reason = f"{job.function} has failed and waits for an operator; do not repeat the request"
        self._notify_parked(job, Refusal("plugin_error", reason, code="parked", incident=error.incident))

    def _notify_parked(self, job: Job, notice: Refusal) -> None:
        if job.continuation:
            self._core.router.send(job.continuation, Return(job.continuation, None, notice, is_parked=True))

    def erase(self, user: int) -> None:
        """Cancel the jobs that a user's object or avatars have started, because the user is being erased."""
        result = Result.of(
            None, Refused("erased", "the job was cancelled, because its user is being deleted")
        )
        for oid in sorted(self._by_owner.get(user, ())):
            if (job := self._objects.get(oid, Job)) is not None:
                self._complete(oid, job, result)

    # --- for operators ---

    @property
    def waiting(self) -> int:
        """How many jobs are queued or await a retry."""
        return len(self._queued_at) + len(self._retrying)

    @property
    def delay_s(self) -> float:
        """How long the oldest queued job has waited on this primary."""
        now = self._core.turn.world_time
        return now - next(iter(self._queued_at.values()), now)

    def _is_waiting(self, oid: int) -> bool:
        return oid in self._queued_at or oid in self._retrying

    def describe(self, oid: int) -> JobRow | None:
        """Return the row of a job that is waiting or running."""
        job = self._objects.get(oid, _ListedJob)
        if job is None or not (self._is_waiting(oid) or oid in self._running):
            return None
        row = JobRow(
            call=format_oid(oid),
            job=job.function,
            job_id=job.arguments.job_id,
            user=job.caller.name,
            state="queued",
        )
        if oid in self._running:
            return replace(row, state="running")
        if oid in self._retrying:
            return replace(row, state="retrying")
        return row

    def cancel(self, oid: int) -> bool:
        """Fail a job if it is waiting. A running one could still have its effect after the game's refund."""
        if not self._is_waiting(oid) or (job := self._objects.get(oid, Job)) is None:
            return False
        self._complete(oid, job, Result.of(None, Refused("cancelled", "an operator has cancelled the job")))
        return True

    def _list_as_parked(self, oid: int, job: JobState, error: Refusal) -> None:
        # It has no target or user, because it outlives its object, and `erase` decides whose it is.
        self._retries.add(
            _ParkedJob(oid, self),
            Failure(
                method=job.function,
                target=0,
                user=0,
                name=job.caller.name,
                error=error,
                count=0,
                is_parked=True,
            ),
        )

    def retry(self, oid: int) -> None:
        """Queue a parked job again, with all its retries."""
        self._store(oid, replace(self.read(oid), parked=None, failures=0, starts=0, due=0.0))
        self._start_ready()

    def abandon(self, oid: int, error: Refusal) -> None:
        """Delete a parked job, and pass its error to its `then`."""
        self._complete(oid, self.read(oid), Result.of(None, error_of(error)))

    def read(self, oid: int) -> Job:
        """Return a parked job. Raises ValueError if it is damaged."""
        if (job := self._objects.get(oid, Job)) is None:
            raise ValueError(f"the job {format_oid(oid)} is damaged; see `cs-cluster status`")
        return job


class _ParkedJob(Work):
    KIND: ClassVar[str] = "job"
    jobs: Jobs

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.jobs.retry(self.key)

    def abandon(self, error: Refusal) -> None:
        self.jobs.abandon(self.key, error)

    def needs_operator(self, failure: Failure) -> bool:
        return True  # unlike a handler, a failed attempt may have had its effect

    def describe(self, row: ParkedCall) -> ParkedCall:
        job = self.jobs.read(self.key)
        origin = format_oid(job.origin) if job.origin else ""
        return replace(row, object=origin, then=job.then, job=job.function, job_id=job.arguments[JOB_ID])
