"""Runs what plugins declare with `every`: in each room with members, on each object, or in each partition.

All of them wait in one queue, and one that is due again only joins it when it has run everywhere. So if there
is more to do than time, all run less often, and requests get their share of the time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from connserver.protocol.ids import format_oid, partition_of
from partition.callbacks.batches import Step
from partition.callbacks.effects import SYSTEM_CALLER
from partition.callbacks.input_arguments import NO_KEYWORDS
from partition.callbacks.plugin_table import Every
from partition.group.faults.crash_guard import CrashGuard
from partition.group.faults.suspects import key_of
from partition.group.inputs.runs import InputRuns
from partition.group.messaging.call_routing import CallRouter
from partition.group.outcomes import Outcomes
from partition.group.sync.room_states import RoomStates
from partition.group.turn import TurnBuilder

Target = tuple[int, int | None]
"""(partition, object): where a callback runs. Without an object it is in the whole partition."""

SLOW = 0.8
"""A callback counts as slow if it runs at less than this part of its rate."""


class Everies:
    """The regular callbacks of a group."""

    def __init__(
        self,
        room_states: RoomStates,
        inputs: InputRuns,
        outcomes: Outcomes,
        router: CallRouter,
        turn: TurnBuilder,
    ) -> None:
        self._room_states = room_states
        self._rooms = room_states.rooms
        self._inputs = inputs
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        self._queue: deque[tuple[str, Target, float]] = deque()
        """What is still to run: (name, target, seconds since the last run of the name)."""
        self._left: dict[str, int] = {}
        """How many targets of a name are in the queue."""
        self._ran: dict[str, dict[Target, tuple[float, int]]] = {}
        """When each target ran last, and its key for the crash guard."""
        self._rates: dict[str, float] = {}
        """How often each name has run lately, as a part of its rate."""

    def run(self, guard: CrashGuard, has_time: Callable[[], bool]) -> None:
        """Run what is due, as long as there is time."""
        dispatcher = self._outcomes.dispatcher
        for name, partitions, dt in dispatcher.due(self._turn.now, self._left):
            every = self._outcomes.plugins.everies[name]
            targets = self._targets(every, partitions)
            part = min(1.0, every.period_s / dt)
            self._rates[name] = part if name not in self._rates else 0.9 * self._rates[name] + 0.1 * part
            if targets:
                self._left[name] = len(targets)
                self._queue.extend((name, target, dt) for target in targets)
            ran = self._ran.get(name, {})
            if len(ran) > len(targets):  # the time in which a room is empty must not count for `ctx.dt`
                self._ran[name] = {target: ran[target] for target in targets if target in ran}
        while self._queue and has_time():
            name, target, dt = self._queue.popleft()
            self._left[name] -= 1
            if not self._left[name]:
                del self._left[name]
            found = self._outcomes.plugins.everies.get(name)
            if found is not None:
                self._run_on(found, target, dt, guard)

    def _targets(self, every: Every, partitions: list[int]) -> list[Target]:
        if every.method.room:
            return [(partition_of(oid), oid) for oid in sorted(self._rooms.occupied(every.method.room))]
        if not every.each:
            return [(partition, None) for partition in partitions]
        store = self._outcomes.dispatcher.store
        return [(partition, oid) for partition in partitions for oid in every.objects(store, partition)]

    def _run_on(self, every: Every, target: Target, dt: float, guard: CrashGuard) -> None:
        """Run a callback once, unless its object was deleted or left by all members meanwhile."""
        method, (partition, oid) = every.method, target
        room = None
        if oid is not None:
            room = self._rooms.of_object(oid) if method.room else None
            if method.room and (room is None or not room.users):
                return
            if oid not in self._outcomes.dispatcher.store:
                return
        name, now = method.name, self._turn.now
        ran = self._ran.setdefault(name, {})
        last, key = ran.get(target, (0.0, 0))
        if not key:
            last = now - min(dt, every.period_s)
            where = () if oid is None else (format_oid(oid),)
            key = key_of("every", name, *where, method.plugin, method.version)
        dispatcher, may_run = (
            self._outcomes.dispatcher,
            guard.allows(key, name, method.plugin, method.version),
        )
        ran[target] = now, key
        has_run = False
        if room is not None and room.jitter_buffers:
            self._inputs.release(room)
        if room is not None and room.inputs is not None:
            tick = None
            if may_run and not dispatcher.has_timed_out(name, partition, oid):
                tick = Step(
                    method, SYSTEM_CALLER, (), NO_KEYWORDS, 0.0, now - last, partial(guard.begins, key)
                )
            guard.begins(0)  # a crash in an input must not put the room's tick in quarantine
            has_run = self._inputs.run(room, tick)
            may_run = may_run and bool(room.users)
        if may_run and not has_run:
            guard.begins(key)
            self._outcomes.apply(dispatcher.every(name, partition, now - last, now, oid), SYSTEM_CALLER)
        self._router.deliver_local()  # while the crash guard still has its key
        if room is not None:
            self._room_states.ticked(room)
        self._turn.end_if_large()

    def plugins_changed(self) -> None:
        """Other plugins are used: a callback has another key in each version."""
        self._ran.clear()

    def next_due(self) -> float:
        """When `run` is needed: 0 as soon as possible, infinity if nothing is known yet."""
        return 0.0 if self._queue else self._outcomes.dispatcher.next_run(self._waiting())

    def _waiting(self) -> dict[str, Every]:
        """The callbacks that may have to run: those of rooms only while there are rooms with members."""
        return {
            name: every
            for name, every in self._outcomes.plugins.everies.items()
            if not every.method.room or self._rooms.occupied(every.method.room)
        }

    def slow(self) -> list[dict[str, str]]:
        """The callbacks that run much less often than declared."""
        return [
            {"method": name, "plugin": every.method.plugin}
            for name, every in sorted(self._waiting().items())
            if self._rates.get(name, 1.0) < SLOW
        ]
