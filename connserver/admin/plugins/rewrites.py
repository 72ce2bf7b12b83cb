"""Follows the primaries as they rewrite the objects of a version that was rolled back."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.plugins.consent import UNCHANGED
from connserver.admin.plugins.retries import with_retries
from connserver.admin.polling import attempts
from connserver.cluster.admin_api.plugins import STILL_CHECKING, ListGroupPlugins
from connserver.errors import ClusterError
from connserver.util.quantities import counted

POLL_INTERVAL_S: Final = 0.5
STALLED_S: Final = 60.0


def count_rewrites(admin: Admin) -> int:
    """Return how many objects are left in all groups, because an entity can move to any of them."""
    total = 0
    for group in range(len(admin.groups)):
        with suppress(ClusterError):  # the steps that need this group report why it does not answer
            plugin_set = with_retries(admin, group, partial(admin.call, ListGroupPlugins(group=group)))
            total += plugin_set.rewriting
            if plugin_set.rewriting:  # the rewrite follows these checks
                total += sum(each.remaining for each in plugin_set.deferred)
    return total


def wait_for_rewrites(admin: Admin, show: Callable[[str], None]) -> None:
    """Wait until no object is left. Raises ClusterError if the primaries make no progress."""
    fewest = inf
    deadline = inf
    for _ in attempts(admin.clock, every_s=POLL_INTERVAL_S):
        remaining = count_rewrites(admin)
        if not remaining:
            return
        progress = f"the last rollback has yet to check or rewrite {counted(remaining, 'object')}"
        if remaining < fewest:
            fewest = remaining
            deadline = admin.clock.monotonic() + STALLED_S
            show(STILL_CHECKING + progress)
        elif admin.clock.monotonic() >= deadline:
            raise ClusterError(
                f"{progress}, and has made no progress for {STALLED_S:g} s; look in `cs-cluster status` for "
                f"an unavailable database or waiting transactions, and try again{UNCHANGED}"
            )
