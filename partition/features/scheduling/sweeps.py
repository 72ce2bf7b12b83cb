"""Implements `ctx.each`, which runs an internal method on all objects of a kind in the background.

The groups take turns, each going through its objects in id order. Progress is stored in the same entry as
each object's changes, so a new primary continues where the last one stopped and no object is processed twice.

The body of an entity can move past that progress in either direction, so entities are visited in the order of
their own ids. Home calls those that are away, and the group's turn ends when all those calls have returned.

A run that fails is parked. When those of a method reach PARKED_EACH_BYTES, its sweeps pause and are listed as
parked themselves. A bug that affects a million objects thus takes little memory, and its fix misses none.

A sweep of `FAILED_CALLS` visits no objects. It counts the groups in which certain calls have yet to succeed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import ClassVar

from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.limits import PARKED_EACH_BYTES
from connserver.protocol.ids import PARTITIONS, format_oid, object_id, partition_of
from partition.context.environment import FAILED_CALLS
from partition.features.dispatcher import GroupOutcomes
from partition.features.worlds.records import Locator, locator_id
from partition.kernel.call_routing import CallRouter
from partition.kernel.calls import Calls, policy_of
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.handlers.effects import EachObject
from partition.kernel.handlers.invocation import stored_call
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import Fields, StoredRecord, SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.kernel.waiting.work import Failure, StoredOperation, Work
from partition.messages.callers import Caller
from partition.messages.operations import CallObject, Refusal, Return, Sweep
from partition.messages.receivers import without_continuation
from partition.messages.world_operations import NOT_VISITED, CallEntity
from partition.objects.schema.kinds import USER
from partition.objects.stored_form import readable

PAGE = 1_024
"""The number of ids to fetch at once."""

MAX_PENDING_CALLS = 32
ARCHIVE_WAIT_S = 0.1


class StoredSweep(StoredRecord):
    """One group's part of a `Sweep`. The objects with ids through `after` are done, except for the
    `pending` calls, whose results are addressed to this record.
    """

    KIND: ClassVar[str] = "cs.sweep"

    kind: str
    method: str
    arguments: Fields
    caller: Caller
    continuation: int
    """The ID of its `then`, or 0."""
    after: int
    objects: int = 0
    """The runs counted for its `then`, including the `failed` ones and those of earlier groups."""
    failed: int = 0
    by_home: bool = False
    """Whether the kind is an entity, which is visited through its home."""
    pending: int = 0


class Sweeps:
    """The sweeps that are running in this group. `oid` is always the ID of a `StoredSweep`."""

    def __init__(
        self,
        group: int,
        objects: SystemObjects,
        calls: Calls,
        outcomes: GroupOutcomes,
        router: CallRouter,
        turn: TurnBuilder,
        unarchived_bytes: Callable[[], int],
    ) -> None:
        self._unarchived_bytes = unarchived_bytes
        self._first, self._last = router.groups.partitions(group)
        self._objects = objects
        self._calls = calls
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        self._retries = outcomes.executor.retries
        self._running: dict[int, StoredSweep] = {}
        self._next: dict[int, deque[int]] = {}
        """The prefetched ids of each sweep."""
        outcomes.handle(EachObject, lambda effect, caller, request: self._begin(effect, caller))
        router.handle(Sweep, self._on_sweep)
        calls.other_result.connect(self._on_result)

    def load(self) -> None:
        """Continue after a failover."""
        self._running = dict(self._objects.all(StoredSweep))

    def _begin(self, effect: EachObject, caller: Caller) -> None:
        continuation = self._calls.wait(effect.origin, effect.then, effect.arguments, caller)
        plugins = self._outcomes.plugins
        is_entity = effect.kind != FAILED_CALLS and plugins.kinds.by_name[effect.kind].cls in plugins.entities
        sweep = Sweep(
            kind=effect.kind,
            method=effect.method,
            arguments=effect.arguments,
            caller=caller,
            continuation=continuation,
            partition=0,
            by_home=is_entity,
        )
        self._router.send(object_id(0, 0), sweep)

    def _on_sweep(self, sweep: Sweep) -> None:
        oid = self._objects.allocate(self._first)
        after = max(sweep.after, object_id(max(self._first, sweep.partition), 0))
        self._running[oid] = StoredSweep(
            kind=sweep.kind,
            method=sweep.method,
            arguments=sweep.arguments,
            caller=sweep.caller,
            continuation=sweep.continuation,
            after=after,
            objects=sweep.objects,
            failed=sweep.failed,
            by_home=sweep.by_home,
        )
        self._objects.put(oid, self._running[oid])

    def hand_over(self, partition: int) -> None:
        """In a split at `partition`, move the sweeps that have already reached it to the new group.

        One with pending calls stays where their results arrive, and is handed on afterwards.
        """
        for oid, sweep in self._running.items():
            if sweep.after >= object_id(partition, 0) and not sweep.pending:
                self._retries.forget(oid)
                self._objects.delete(oid, StoredSweep.KIND)
                self._objects.put(self._objects.allocate(partition), sweep)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Process objects until the time slice ends."""
        if not self._running or self._awaits_archive():
            return
        for oid in list(self._running):
            self.update_listing(oid)
            while self._can_run(oid):
                if (target := self._next_target(oid)) is None:
                    self._hand_on(oid)
                    break
                self._run_on(oid, target, guard)
                if not has_time_left():
                    return

    def next_due(self) -> float:
        """Return when a sweep may be able to run."""
        if not (self._running and any(map(self._needs_run, self._running))):
            return inf
        return self._turn.now + ARCHIVE_WAIT_S if self._awaits_archive() else 0.0

    def _awaits_archive(self) -> bool:
        """A sweep can outrun PostgreSQL, and every replica buffers the changes meanwhile."""
        memory = self._outcomes.dispatcher.memory
        return memory is not None and not memory.admits_buffer(self._unarchived_bytes())

    def _needs_run(self, oid: int) -> bool:
        """Whether a sweep can continue, or its listing as parked is out of date."""
        is_paused = self._obstacle(self._running[oid]) is not None
        return is_paused != (oid in self._retries.entries) or self._can_run(oid)

    def _can_run(self, oid: int) -> bool:
        """Whether a sweep waits neither for its plugin nor for its runs. Each page ends with none pending."""
        sweep = self._running[oid]
        if self._retries.visit_bytes[sweep.method] >= PARKED_EACH_BYTES:
            return False
        max_pending = MAX_PENDING_CALLS if self._next.get(oid) else 1
        return sweep.pending < max_pending and sweep.method in self._outcomes.plugins.internals

    def _obstacle(self, sweep: StoredSweep) -> str | None:
        """Return why a sweep cannot continue without new code or an operator."""
        if sweep.method not in self._outcomes.plugins.internals:
            return "no attached plugin has its method"
        if self._retries.parked_visit_bytes[sweep.method] >= PARKED_EACH_BYTES:
            return "too many of its runs are parked"
        return None

    def update_listing(self, oid: int) -> None:
        """List a sweep as parked for as long as it has an obstacle."""
        sweep = self._running[oid]
        if (obstacle := self._obstacle(sweep)) is None:
            self._retries.forget(oid)
        elif oid not in self._retries.entries:
            reason = (
                f"ctx.each has stopped, because {obstacle}; it has not reached the objects of kind "
                f"{sweep.kind} after {format_oid(sweep.after)}"
            )
            failure = Failure(
                method=sweep.method,
                target=0,
                user=0,
                name=sweep.caller.name,
                error=Refusal("plugin_error", reason),
                count=0,
                is_parked=True,
            )
            self._retries.add(_PausedSweep(oid, self, sweep.arguments), failure)

    def abandon(self, oid: int, error: Refusal) -> None:
        """End a sweep without its remaining objects, and pass the error to its `then`."""
        sweep = self._remove(oid)
        if sweep.continuation:
            self._router.send(sweep.continuation, Return(sweep.continuation, None, error))

    def _remove(self, oid: int) -> StoredSweep:
        self._next.pop(oid, None)
        self._objects.delete(oid, StoredSweep.KIND)
        return self._running.pop(oid)

    def _next_target(self, oid: int) -> int | None:
        """Return a sweep's next object, or None if this group has no more."""
        sweep = self._running[oid]
        known = self._next.setdefault(oid, deque())
        if not known:
            plugins = self._outcomes.plugins
            store = self._outcomes.dispatcher.store
            # User objects created before a plugin declared their kind still have the built-in kind.
            kinds = {sweep.kind, USER} if sweep.kind == plugins.user_kind else {sweep.kind}
            oids = {image.oid for kind in kinds for image in store.page(kind, sweep.after, PAGE)}
            if sweep.by_home:
                oids.update(self._entities_away(sweep.after))
            known.extend(sorted(oids)[:PAGE])
        return known.popleft() if known else None

    def _entities_away(self, after: int) -> list[int]:
        """Return at least the next page of entities, of any kind, that have left their homes here."""
        entities: list[int] = []
        for partition in self._outcomes.dispatcher.store.partitions(Locator.KIND):
            if partition >= partition_of(after) and len(entities) < PAGE:
                locators = self._objects.in_partition(Locator, partition)
                entities += (locator.entity for _, locator in locators if locator.entity > after)
        return entities

    def _run_on(self, oid: int, target: int, guard: CrashGuard) -> None:
        """Run the method on one object, unless it was deleted meanwhile."""
        sweep = self._running[oid]
        dispatcher = self._outcomes.dispatcher
        method = self._outcomes.plugins.internals[sweep.method]
        image = dispatcher.store.image(target)
        is_here = image is not None
        is_away = sweep.by_home and locator_id(target) in dispatcher.store
        if sweep.by_home and image is not None:
            # An entity of another kind may have come home since its id was fetched.
            is_here = image.kind == sweep.kind and not _has_other_home(image)
        if is_here or is_away:
            key = key_of("each", format_oid(target), method.name, method.plugin, method.version)
            error = guarded(guard, key, method.name, method.plugin, method.version)
            sweep = self._visit(oid, sweep, target, error, is_away=is_away)
        self._save(oid, replace(sweep, after=target))
        self._router.deliver_local()  # while the crash guard still has its key
        self._turn.end_if_large()

    def _visit(
        self, oid: int, sweep: StoredSweep, target: int, error: ClientError | None, *, is_away: bool
    ) -> StoredSweep:
        """Run the method, or call it if the object is away. Returns the new progress.

        `error` is set if the crash guard has quarantined this run, which then fails with it.
        """
        plugins = self._outcomes.plugins
        is_heard = bool(sweep.continuation)
        # A part with a `then` makes up for failures by itself. A late run could erase a name's next owner.
        handles_failures = is_heard and plugins.internals[sweep.method].is_built_in
        call = CallObject(
            target=target,
            method=sweep.method,
            arguments=sweep.arguments,
            caller=sweep.caller,
            continuation=oid,
            is_visit=not handles_failures,
        )
        if is_away and error is None:
            self._router.send(target, CallEntity(call, kind=sweep.kind, is_unheard=not is_heard))
            return replace(sweep, pending=sweep.pending + 1)
        policy = policy_of(call)
        invocation = stored_call(plugins, policy, sweep.method, target, sweep.caller, sweep.arguments)
        invocation.error = error
        if not is_heard:
            self._outcomes.run(invocation, without_continuation(call))
            return sweep
        outcome = self._outcomes.executor.execute(
            invocation, CallEntity(call, kind=sweep.kind) if sweep.by_home else call
        )
        if outcome is not None and not outcome.is_restarted:
            self._outcomes.apply(outcome, sweep.caller)
            return _counted(sweep, has_failed=outcome.error is not None)
        if outcome is not None:
            self._calls.finish(call, outcome)
        return replace(sweep, pending=sweep.pending + 1)

    def _on_result(self, result: Return) -> None:
        sweep = self._running.get(result.continuation)
        if sweep is not None:
            if result.error != NOT_VISITED:
                sweep = _counted(sweep, has_failed=result.error is not None)
            self._save(result.continuation, replace(sweep, pending=sweep.pending - 1))

    def _save(self, oid: int, sweep: StoredSweep) -> None:
        self._running[oid] = sweep
        self._objects.put(oid, sweep)

    def _hand_on(self, oid: int) -> None:
        """Forward the sweep to the next group, or return its result after the last one."""
        sweep = self._remove(oid)
        if sweep.kind == FAILED_CALLS:
            sweep = _counted(sweep, has_failed=self._has_failed_call(*sweep.arguments[FAILED_CALLS]))
        if self._last + 1 < PARTITIONS:
            following = Sweep(
                kind=sweep.kind,
                method=sweep.method,
                arguments=sweep.arguments,
                caller=sweep.caller,
                continuation=sweep.continuation,
                partition=self._last + 1,
                objects=sweep.objects,
                failed=sweep.failed,
                by_home=sweep.by_home,
                after=sweep.after,
            )
            self._router.send(object_id(self._last + 1, 0), following)
        elif sweep.continuation:
            result = {"objects": sweep.objects, "failed": sweep.failed}
            self._router.send(sweep.continuation, Return(sweep.continuation, result))
        self._router.deliver_local()

    def _has_failed_call(self, times: dict[str, str], start: float, end: float) -> bool:
        """See `Context._find_failed_calls`."""
        for entry in self._retries.entries.values():
            if entry.failure.method in times and isinstance(entry.work, StoredOperation):
                call = entry.work.waiters.read(entry.work.key)
                if (
                    isinstance(call, CallObject)
                    and start <= call.arguments.get(times[entry.failure.method], 0) < end
                ):
                    return True
        return False


class _PausedSweep(Work):
    KIND: ClassVar[str] = "each"
    sweeps: Sweeps
    arguments: Fields

    def plain_arguments(self) -> Fields:
        return self.arguments

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.sweeps.update_listing(self.key)

    def abandon(self, error: Refusal) -> None:
        self.sweeps.abandon(self.key, error)


def _counted(sweep: StoredSweep, *, has_failed: bool) -> StoredSweep:
    return replace(sweep, objects=sweep.objects + 1, failed=sweep.failed + has_failed)


def _has_other_home(body: Image) -> bool:
    return any(fields.get("entity_id") != format_oid(body.oid) for _, fields in readable([body]))
