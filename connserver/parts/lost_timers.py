"""Restarts the timer chains that an earlier release has broken.

Before `FeatureLevel.RETRIES`, a timer whose handler failed was deleted. Each chain that was started at
such a level is therefore restarted once.
"""

from collections.abc import Callable
from typing import Final

from connserver import Context, Object, Plugin
from connserver.cluster.feature_levels import FeatureLevel

CHECK_INTERVAL_S: Final = 3600.0
"""A new primary also checks at once."""


class TimerOwner(Object):
    """The base class of kinds with a timer chain. `timer_level`: the feature level at its last start."""

    timer_level: int = 0


def restart_lost_timers[T: TimerOwner](
    plugin: Plugin, name: str, kind: type[T], restart: Callable[[Context, T], None]
) -> None:
    """Run `restart` on each object that may have lost a timer. It must be harmless if none was lost."""

    def check(ctx: Context, me: T) -> None:
        if me.timer_level < FeatureLevel.RETRIES:
            me.timer_level = int(ctx.level)
            restart(ctx, me)

    check.__name__ = f"{name}.restart-{kind.__name__.strip('_').lower()}"
    check.__annotations__["me"] = kind
    plugin.every(hz=1 / CHECK_INTERVAL_S, kind=kind)(check)
