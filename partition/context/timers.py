"""`ctx.timer(name)`: sets and cancels timers, as effects of the running handler."""

from __future__ import annotations

from datetime import datetime, timedelta
from math import inf, isfinite
from typing import TYPE_CHECKING, Any

from connserver.limits import MIN_TIMER_PERIOD_S
from connserver.plugin.checked_calls import checked_timer
from connserver.plugin.context import Callback, Timer
from connserver.protocol.objects import Object
from partition.declared.plugin_table import take_option
from partition.kernel.handlers.effects import SetTimer

if TYPE_CHECKING:
    from partition.context.context import RunContext


class RunTimer(Timer):
    """`ctx.timer(name)`."""

    __slots__ = ("_context", "_name", "_oid")

    def __init__(self, context: RunContext, oid: int, name: str) -> None:
        self._context = context
        self._oid = oid
        self._name = name

    @checked_timer
    def set(
        self,
        callback: Callback,
        /,
        *,
        after_s: float | timedelta | None = None,
        at: float | datetime | None = None,
        **arguments: Any,
    ) -> None:
        method = self._context.internal_method(callback)
        self._check_owner(callback)
        every_s = take_option("every_s", arguments, method)
        if every_s is not None:
            every_s = self._seconds(every_s)
            if not MIN_TIMER_PERIOD_S <= every_s < inf:
                raise ValueError(
                    f"timer {self._name!r}: every_s must be finite and at least {MIN_TIMER_PERIOD_S}, not "
                    f"{every_s!r}; use a periodic task for more frequent work"
                )
            if after_s is None and at is None:
                after_s = every_s
        if (after_s is None) == (at is None):
            raise ValueError(f"timer {self._name!r}: give either after_s=… or at=…")
        due = self._context.now + max(0.0, self._seconds(after_s)) if at is None else self._unix_time(at)
        if not isfinite(due):
            raise ValueError(f"timer {self._name!r}: the time must be finite, not {due!r}")
        packed = self._context.checked_arguments(method, None, arguments)
        self._context.add(
            SetTimer(
                oid=self._oid,
                name=self._name,
                method=method.name,
                due=due,
                arguments=packed,
                every_s=every_s or 0.0,
            )
        )

    def _check_owner(self, callback: Callback) -> None:
        """Refuse `other.finish`, which would run on the timer's object instead of `other`."""
        owner = getattr(callback, "__self__", None)
        if not isinstance(owner, Object) or owner._oid in (self._oid, self._context.me):
            return
        raise TypeError(
            f"timer {self._name!r}: its method is bound to {owner.ref}, but a timer runs on its own object; "
            "name the object with ctx.timer(…, on=…), or let it set the timer with ctx.call"
        )

    @staticmethod
    def _seconds(duration: Any) -> float:
        return duration.total_seconds() if isinstance(duration, timedelta) else float(duration)

    def _unix_time(self, moment: float | datetime) -> float:
        if not isinstance(moment, datetime):
            return float(moment)
        if moment.utcoffset() is None:  # the nodes' own time zones may differ
            raise ValueError(f"timer {self._name!r}: `at` has no time zone; add one, such as tzinfo=UTC")
        return moment.timestamp()

    def cancel(self) -> None:
        self._context.add(
            SetTimer(oid=self._oid, name=self._name, method="", due=0.0, arguments={}, cancel=True)
        )
