"""`Recurring`: a job that runs on a schedule, once in the whole cluster.

One object, the clock, has the timer. Plugins have no startup handler, so logins start the clock.

Invariant: the clock sets its next timer in a transaction that does not run the job, so no failure stops it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from connserver import Context, Object, Plugin
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner, restart_lost_timers
from connserver.parts.part import Part
from connserver.parts.schedules import DAY_S, Schedule, local_date, occurrence_in_period, period_s
from connserver.plugin.unfinished import finished

CHECK_INTERVAL_S: Final = 3600.0
"""How often a weekly or monthly clock looks for a changed schedule, in case nobody logs in."""


class Recurring(Part):
    """A scheduled job that runs once per occurrence across the whole cluster.

    Example:

        def begin(ctx: Context) -> None:
            ctx.room("lobby").send(text="Happy hour!")

        Recurring(plugin, "happy-hour", Schedule("friday 18:00", "Europe/Berlin"), begin)

    The schedule is activated by the first login. If the cluster is down at a scheduled time, the function
    runs once when it is back. A run that fails is parked and happens late, and one that refuses is skipped.
    In both cases, the next one happens as scheduled.

    After a change of the time, day or zone, the job still runs once per calendar day, week or month. The
    stored kinds are `NAME-clock` and `NAME-known`.
    """

    @part.kind("clock", undo="skip")
    class _Clock(TimerOwner):
        form: str = ""  # the schedule from which `due` was computed
        due: float = 0.0
        last_run: float = 0.0  # when the last run was due
        checked: float = 0.0  # when `form` was last compared with the schedule

    @part.kind("known", undo="skip")
    class _StartMarker(Object):
        """Marks a partition that has started the clock, so that its other logins that day do not call it."""

        form: str
        level: int = 0  # earlier releases stopped the clock when the job failed, so an upgrade restarts it
        at: float = 0.0  # no timer can notice that the system clock was set back, so logins check daily

    def __init__(
        self, plugin: Plugin, name: str, schedule: Schedule, run: Callable[[Context], object]
    ) -> None:
        self._schedule = schedule
        self._schedule_key = f"{schedule.when} {schedule.zone}"
        self._run = run
        super().__init__(plugin, name)
        restart_lost_timers(plugin, name, self._Clock, self._set_timers)

    @part.hook("logged-in", "on_join")
    def _start_on_login(self, ctx: Context, me: Object) -> None:
        markers = ctx.objects.where(self._StartMarker)
        if markers and self._is_current(ctx, markers[0]):
            return
        for marker in markers:
            ctx.objects.delete(marker)
        ctx.objects.create(self._StartMarker, form=self._schedule_key, level=int(ctx.level), at=ctx.now)
        ctx.call(ctx.objects.named(self._Clock, self.name), self._start)

    def _is_current(self, ctx: Context, marker: _StartMarker) -> bool:
        is_recent = abs(ctx.now - marker.at) < DAY_S
        has_same_schedule = marker.form == self._schedule_key
        predates_upgrade = marker.level < ctx.level
        return is_recent and has_same_schedule and not predates_upgrade

    @part.internal("start", create=True)
    def _start(self, ctx: Context, me: _Clock) -> None:
        self._adopt_schedule(ctx, me)
        self._set_timers(ctx, me)

    @part.internal("ring")
    def _fire(self, ctx: Context, me: _Clock, is_rearmed: bool = False) -> None:
        """Rearm the clock, and then run the job in a second call, which has `is_rearmed`."""
        if is_rearmed:
            finished(self._run(ctx))
            return
        self._adopt_schedule(ctx, me)
        if me.due <= ctx.now:
            me.last_run = me.due
            me.form = self._schedule_key
            me.due = self._schedule.next(ctx.now)
            ctx.call(me, self._fire, is_rearmed=True)
        self._set_timers(ctx, me)

    def _adopt_schedule(self, ctx: Context, clock: _Clock) -> None:
        """Move the pending run if the clock is new or the schedule has changed."""
        if clock.checked > ctx.now + DAY_S:  # the system clock was far ahead, and `due` with it
            clock.form = ""
            clock.checked = 0.0
            clock.last_run = 0.0
        schedule = self._schedule
        since = clock.checked or ctx.now
        clock.checked = ctx.now
        if clock.form == self._schedule_key:
            return
        old = Schedule(*clock.form.rsplit(" ", 1)) if clock.form else None
        if old is not None and period_s(old) == period_s(schedule):
            due = occurrence_in_period(schedule, local_date(old, clock.due))
            if due <= ctx.now:  # too late for this period, whose run therefore keeps its old time
                return
        else:
            due = schedule.next(since)
            if local_date(schedule, due) == local_date(schedule, clock.last_run):
                due = schedule.next(due)  # the job has already run on that day
        clock.form = self._schedule_key
        clock.due = due

    def _set_timers(self, ctx: Context, clock: _Clock) -> None:
        clock.timer_level = int(ctx.level)
        ctx.timer("due").set(self._fire, at=clock.due)
        if clock.due - ctx.now > DAY_S + CHECK_INTERVAL_S:
            ctx.timer("check").set(self._start, after_s=CHECK_INTERVAL_S)
