"""Plugins that tests share, because defining and assembling one takes longer than most tests."""

from collections.abc import Callable
from typing import Any

from connserver import Plugin
from connserver.parts import lost_timers

_plugins: dict[object, tuple[Plugin, object]] = {}


def shared_plugin(define: Callable[..., Plugin], **options: Any) -> Plugin:
    """Return `define(**options)`, which is called once for equal options. Pass it to `assembled_world`.

    The plugin must keep no state outside its world, and no test may modify it.
    """
    # Parts read the interval when they are defined, and `weekly_timer_checks` changes it.
    key = define, repr(options), lost_timers.CHECK_INTERVAL_S
    if key not in _plugins:
        _plugins[key] = define(**options), options  # keeps the addresses in the `repr` from being reused
    return _plugins[key][0]
