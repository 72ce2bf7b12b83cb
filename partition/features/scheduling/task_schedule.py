"""Decides when the periodic tasks (`every`) of plugins are due. No I/O; times are in Unix seconds.

The schedule is not replicated, so every task is due at once on a new primary.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from math import inf

from msgspec import Struct

from connserver.cluster.messages.inputs import MAX_INPUT_DELAY_S
from connserver.util.backoff import Backoff
from partition.declared.plugin_table import Every
from partition.objects.store import Store

TIMEOUT_PAUSE_S = Backoff(2.0, 60.0)
"""How long a task pauses after it has exceeded the time limit. The pause grows with consecutive timeouts."""

TaskTarget = tuple[str, int, int | None]
"""A task's name, and the partition and object (if any) on which it runs."""


class _Timing(Struct):
    """When a task runs next, and when it last ran."""

    due: float = 0.0
    last_run: float = -inf


class TaskSchedule:
    """The due times of a group's periodic tasks, and the pauses of tasks that have timed out."""

    def __init__(self, store: Store) -> None:
        self.aligns_ticks = False
        """Whether frequent ticks are due at multiples of their period, when gateways expect them."""
        self._store = store
        self._tasks: Mapping[str, Every] = {}
        self._timings: dict[str, _Timing] = {}
        self._room_ticks: dict[str, list[_Timing]] = {}
        self._timeouts: dict[TaskTarget, tuple[int, float]] = {}
        """For each interrupted task: the number of consecutive timeouts, and the end of its pause."""

    def use(self, tasks: Mapping[str, Every]) -> None:
        """Switch to the tasks of new plugins. A task that keeps its name keeps its due time."""
        self._tasks = tasks
        self._timings = {name: self._timings.get(name, _Timing()) for name in tasks}
        self._timeouts = {}
        self._room_ticks = {}
        for name, every in tasks.items():
            self._room_ticks.setdefault(every.method.room, []).append(self._timings[name])

    def take_due(self, now: float, busy: Container[str] = ()) -> list[tuple[str, list[int], float]]:
        """Reschedule the tasks that are due, and return them: (name, partitions, seconds since the last run).

        `busy` tasks are skipped: they have not yet run on all their targets since they were last due. Missed
        runs are not made up. A room's task has no partitions here, because only the group knows which rooms
        have members.
        """
        due_tasks = []
        for name, every in self._tasks.items():
            timing = self._timings[name]
            # The lower bound keeps tasks running after the clock has been set back.
            if name in busy or timing.last_run <= now < timing.due:
                continue
            elapsed = now - timing.last_run
            is_behind = not 0 <= now - timing.due < every.period_s
            timing.due = (now if is_behind else timing.due) + every.period_s
            if self.aligns_ticks and every.method.room and every.period_s <= MAX_INPUT_DELAY_S:
                timing.due = round(timing.due / every.period_s) * every.period_s
            dt = elapsed if 0 < elapsed < inf else every.period_s
            timing.last_run = now
            partitions = [] if every.method.room else every.partitions(self._store)
            if partitions or every.method.room:
                due_tasks.append((name, partitions, dt))
        return due_tasks

    def next_run(self, names: Iterable[str]) -> float:
        """Return when the first of these tasks is due, or infinity if there are none."""
        return min((self._timings[name].due for name in names), default=inf)

    def next_room_tick(self, kind: str) -> float:
        """Return when the rooms of a kind tick next, or infinity if they have no tick."""
        due = inf
        for timing in self._room_ticks.get(kind, ()):
            if timing.due < due:
                due = timing.due
        return due

    def has_timed_out(self, name: str, partition: int, me: int | None) -> bool:
        """Whether the task's last run on this target exceeded the time limit."""
        return (name, partition, me) in self._timeouts

    def is_paused(self, target: TaskTarget, now: float) -> bool:
        """Whether the task must not run on this target yet, because of a timeout."""
        return target in self._timeouts and now < self._timeouts[target][1]

    def pause(self, target: TaskTarget, now: float) -> None:
        """Pause a task that has timed out on this target, so that other work gets its turn."""
        count = self._timeouts.get(target, (0, now))[0] + 1
        # A task that has not run long after the end of its pause has lost its object.
        self._timeouts = {
            key: pause for key, pause in self._timeouts.items() if now - pause[1] <= TIMEOUT_PAUSE_S.longest
        }
        self._timeouts[target] = count, now + TIMEOUT_PAUSE_S.delay(count)

    def clear_timeouts(self, target: TaskTarget) -> None:
        """Reset the backoff of a task that has finished within the time limit."""
        del self._timeouts[target]
