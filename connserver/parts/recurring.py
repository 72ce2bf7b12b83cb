"""`Recurring` and `Streak`: what happens each day or week, once in the cluster or once for each player.

Invariant: that something has happened is stored in the transaction in which it happens.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from collections.abc import Callable
from typing import Any

from connserver import Context, Object, Plugin
from connserver.parts.naming import called
from connserver.parts.schedules import Schedule


class Recurring:
    """A scheduled job that runs once per occurrence across the whole cluster.

    Example:

        def begin(ctx: Context) -> None:
            ctx.room("lobby").send(text="Happy hour!")

        Recurring(plugin, "happy-hour", Schedule("friday 18:00", "Europe/Berlin"), begin)

    The schedule is activated by the first login. If the cluster is down at a scheduled time, the function
    runs once as soon as the cluster is back. The stored kinds are `NAME-clock` and `NAME-known`.
    """

    def __init__(
        self, plugin: Plugin, name: str, schedule: Schedule, run: Callable[[Context], object]
    ) -> None:
        form = f"{schedule.when} {schedule.zone}"

        @plugin.kind(f"{name}-clock")
        class Clock(Object):
            form: str = ""
            due: float = 0.0

        @plugin.kind(f"{name}-known")
        class Known(Object):
            """One in each partition from which the clock was started, so that this is done only once."""

            form: str

        def arm(ctx: Context, me: Clock) -> None:
            me.form, me.due = form, schedule.next(ctx.now)
            ctx.timer("due").set(ring, at=me.due)

        @plugin.internal(create=True)
        @called(f"{name}.start")
        def start(ctx: Context, me: Clock) -> None:
            if me.form != form:  # it is new, or the plugin has another schedule now
                arm(ctx, me)

        @plugin.internal
        @called(f"{name}.ring")
        def ring(ctx: Context, me: Clock) -> None:
            is_meant = me.form == form
            arm(ctx, me)
            if is_meant:
                run(ctx)

        @called(f"{name}.logged-in")
        def logged_in(ctx: Context, me: Object) -> None:
            known = ctx.objects.where(Known)
            if not known or known[0].form != form:
                for one in known:
                    ctx.objects.delete(one)
                ctx.objects.create(Known, form=form)
                ctx.call(ctx.objects.named(Clock, name), start)

        plugin.on_join(logged_in)


class Streak:
    """A daily, weekly or monthly reward that counts each player's consecutive claims.

    Example:

        daily = Streak(plugin, "daily", Schedule("00:00", "Europe/Berlin"))

        @plugin.on_join
        def welcome(ctx: Context, me: Object) -> None:
            if days := daily.claim(ctx, me):
                ctx.tell(me, "daily.reward", gold=10 * min(days, 7))

    The stored kind is `NAME-streak`.
    """

    def __init__(self, plugin: Plugin, name: str, schedule: Schedule) -> None:
        @plugin.kind(f"{name}-streak", index=["player"])
        class Claimed(Object):
            player: str
            last: float = 0.0  # the beginning of the day in which it was claimed last
            count: int = 0

        def claim(ctx: Context, me: Any) -> int:
            found = ctx.objects.where(Claimed, player=me.named)
            one = found[0] if found else ctx.objects.create(Claimed, near=me, player=me.named)
            today = schedule.last(ctx.now)
            if one.last >= today:
                return 0
            one.count = one.count + 1 if one.last == schedule.last(today - 1) else 1
            one.last = today
            return one.count

        @plugin.on_delete
        @called(f"{name}.clean")
        def clean(ctx: Context, user: str) -> None:
            for one in ctx.objects.where(Claimed, player=user):
                ctx.objects.delete(one)

        self._claim = claim

    def claim(self, ctx: Context, me: Any) -> int:
        """Claim the current period's reward and return the streak length, or 0 if it was already claimed.

        The first claim returns 1, a claim in the following period returns 2, and so on. `me` is the user
        object that the handler is running on. If the handler fails, the claim is rolled back.
        """
        return self._claim(ctx, me)
