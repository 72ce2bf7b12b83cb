"""Implements `ctx.each`, which runs an internal method on all objects of a kind in the background.

The groups take turns, each going through its objects in id order. Progress is stored in the same entry as
each object's changes, so a new primary continues where the last one stopped and no object is processed twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import ClassVar

from msgspec.structs import replace

from connserver.protocol.ids import PARTITIONS, format_oid, object_id
from partition.callbacks.effects import Caller, EachObject
from partition.group.faults.crash_guard import CrashGuard
from partition.group.faults.suspects import key_of
from partition.group.messaging.call_routing import CallRouter
from partition.group.messaging.calls import Calls
from partition.group.messaging.operations import Return, Sweep
from partition.group.outcomes import Outcomes
from partition.group.system_objects import Fields, StoredRecord, SystemObjects
from partition.group.turn import TurnBuilder
from partition.objects.kinds import USER

PAGE = 1_024
"""The number of ids to fetch at once."""


class StoredSweep(StoredRecord):
    """One group's part of a `Sweep`. The objects with ids through `after` are done."""

    KIND: ClassVar[str] = "cs.sweep"

    kind: str
    method: str
    arguments: Fields
    caller: Caller
    continuation: int
    after: int
    objects: int = 0
    failed: int = 0


class Sweeps:
    """The sweeps that are running in this group."""

    def __init__(
        self,
        group: int,
        objects: SystemObjects,
        calls: Calls,
        outcomes: Outcomes,
        router: CallRouter,
        turn: TurnBuilder,
    ) -> None:
        self._first, self._last = router.groups.partitions(group)
        self._objects = objects
        self._calls = calls
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        self._running: dict[int, StoredSweep] = {}
        self._next: dict[int, deque[int]] = {}
        """The prefetched ids of each sweep."""
        outcomes.handle(EachObject, lambda effect, caller, request: self._begin(effect, caller))
        router.handle(Sweep, self._on_sweep)

    def load(self) -> None:
        """Continue after a failover."""
        self._running = dict(self._objects.all(StoredSweep))

    def _begin(self, effect: EachObject, caller: Caller) -> None:
        continuation = self._calls.wait(effect.origin, effect.then, effect.arguments, caller)
        sweep = Sweep(effect.kind, effect.method, effect.arguments, caller, continuation, 0)
        self._router.send(object_id(0, 0), sweep)

    def _on_sweep(self, sweep: Sweep) -> None:
        oid = self._objects.allocate(self._first)
        after = object_id(max(self._first, sweep.partition), 0)
        self._running[oid] = StoredSweep(
            sweep.kind,
            sweep.method,
            sweep.arguments,
            sweep.caller,
            sweep.continuation,
            after,
            sweep.objects,
            sweep.failed,
        )
        self._objects.put(oid, self._running[oid])

    def hand_over(self, partition: int) -> None:
        """In a split at `partition`, move the sweeps that have already reached it to the new group."""
        for oid, sweep in self._running.items():
            if sweep.after >= object_id(partition, 0):
                self._objects.delete(oid, StoredSweep.KIND)
                self._objects.put(self._objects.allocate(partition), sweep)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Process objects until the time slice ends."""
        for oid in list(self._running):
            if self._running[oid].method in self._outcomes.plugins.internals:  # otherwise wait for the plugin
                while (target := self._next_target(oid)) is not None:
                    self._run_on(oid, target, guard)
                    if not has_time_left():
                        return
                self._hand_on(oid)

    def next_due(self) -> float:
        """Return 0 if a sweep can run, and otherwise infinity."""
        if not self._running:
            return inf
        internals = self._outcomes.plugins.internals
        return 0.0 if any(sweep.method in internals for sweep in self._running.values()) else inf

    def _next_target(self, oid: int) -> int | None:
        """Return a sweep's next object, or None if this group has no more."""
        sweep, known = self._running[oid], self._next.setdefault(oid, deque())
        if not known:
            plugins, store = self._outcomes.plugins, self._outcomes.dispatcher.store
            # User objects created before a plugin declared their kind still have the built-in kind.
            kinds = {sweep.kind, USER} if sweep.kind == plugins.user_kind else {sweep.kind}
            oids = {image.oid for kind in kinds for image in store.page(kind, sweep.after, PAGE)}
            known.extend(sorted(oids)[:PAGE])
        return known.popleft() if known else None

    def _run_on(self, oid: int, target: int, guard: CrashGuard) -> None:
        """Run the method on one object, unless it was deleted meanwhile."""
        sweep, dispatcher = self._running[oid], self._outcomes.dispatcher
        method = self._outcomes.plugins.internals[sweep.method]
        exists = target in dispatcher.store
        has_failed = False
        if exists:
            key = key_of("each", format_oid(target), method.name, method.plugin, method.version)
            has_failed = not guard.allows(key, method.name, method.plugin, method.version)
            if not has_failed:
                guard.enter(key)
                outcome = dispatcher.internal(
                    sweep.method, sweep.arguments, me=target, caller=sweep.caller, now=self._turn.now
                )
                has_failed = outcome.error is not None
                self._outcomes.apply(outcome, sweep.caller)
        objects, failed = sweep.objects + exists, sweep.failed + has_failed
        self._running[oid] = replace(sweep, after=target, objects=objects, failed=failed)
        self._objects.put(oid, self._running[oid])
        self._router.deliver_local()  # while the crash guard still has its key
        self._turn.end_if_large()

    def _hand_on(self, oid: int) -> None:
        """Forward the sweep to the next group, or return its result after the last one."""
        sweep = self._running.pop(oid)
        del self._next[oid]
        self._objects.delete(oid, StoredSweep.KIND)
        if self._last + 1 < PARTITIONS:
            following = Sweep(
                sweep.kind,
                sweep.method,
                sweep.arguments,
                sweep.caller,
                sweep.continuation,
                self._last + 1,
                sweep.objects,
                sweep.failed,
            )
            self._router.send(object_id(self._last + 1, 0), following)
        elif sweep.continuation:
            result = {"objects": sweep.objects, "failed": sweep.failed}
            self._router.send(sweep.continuation, Return(sweep.continuation, result))
        self._router.deliver_local()
