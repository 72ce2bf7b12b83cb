"""Turns `--at TIME` and `--before MARK` into the time to restore or read. Times are Unix seconds."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

from connserver.admin.backup.names import Mark
from connserver.admin.times import format_local_time, parse_past_time
from connserver.errors import ClusterError

PLUGIN_UPDATES: Final = ("reload", "attach", "detach")
ACTIONS: Final = (*PLUGIN_UPDATES, "rollback", "deploy", "restore")
"""The first words of labels."""
NAME_CHARS: Final = 7
DEPLOYMENT_GAP_S: Final = 300
CLOCK_SKEW_S: Final = 60
"""How far the clock that dated a mark may be ahead of this one."""


def target_time(marks: Sequence[Mark], at: str, before: str, now: float) -> float | None:
    """Return the time that `at` or `before` selects, or None if both are "". Raises ClusterError."""
    if at and before:
        raise ClusterError("--at and --before both select a moment; pass only one of them")
    if at:
        return parse_time(at, now)
    if before:
        return find_mark(marks, before, now).time
    return None


def parse_time(text: str, now: float) -> float:
    """Parse a past time, by default in this computer's zone. Raises ClusterError."""
    try:
        # The tolerance admits the present as `format_time` has rounded it.
        return parse_past_time(text, datetime.fromtimestamp(now, UTC), None, tolerance_s=1).timestamp()
    except ValueError as error:
        raise ClusterError(str(error)) from None


def format_time(time: float) -> str:
    """Format a time in this computer's zone and in UTC.

    It is rounded up, because `--at` with an earlier time would select the moment before this one.
    """
    return format_local_time(datetime.fromtimestamp(math.ceil(time), UTC))


def mark_name(mark: Mark) -> str:
    """Return a name for `--before` that does not change when other marks are added or expire."""
    return hashlib.sha256(f"{mark.time:.3f} {mark.label}".encode()).hexdigest()[:NAME_CHARS]


def find_mark(marks: Sequence[Mark], before: str, now: float) -> Mark:
    """Return the latest mark with this name, label or action, or the latest `update`. Raises ClusterError."""
    wanted = " ".join(before.lower().split())
    if wanted == "update":
        matches = list(_updates(marks))
    else:
        matches = [mark for mark in marks if wanted in (_action(mark), mark.label.lower(), mark_name(mark))]
    if matches:
        latest = max(matches, key=lambda mark: mark.time)
        # After a clock has been set back, the mark with the highest time need not be the last one.
        if len(matches) > 1 and latest.time > now + CLOCK_SKEW_S:
            raise ClusterError(
                f"the latest {wanted} is unknown, because a clock is or was wrong: mark {mark_name(latest)} "
                f"is dated in the future, {format_time(latest.time)}. Choose a mark from `cs-cluster backup "
                "list`, and pass it as --before NAME"
            )
        return latest
    if wanted in ("update", *ACTIONS):
        raise ClusterError(
            f"no {wanted} is marked in these backups; choose a time from `cs-cluster backup list`, and pass "
            "it as --at TIME"
        )
    raise ClusterError(
        f"these backups have no mark {before!r}; --before takes update, reload, rollback, deploy, restore, "
        "or a name from `cs-cluster backup list`. For a time, use --at"
    )


def _updates(marks: Sequence[Mark]) -> Iterator[Mark]:
    """Yield the first mark of each update, so that no plugin of a deployment stays updated.

    Marks do not say which command set them. A deployment is taken to last until a pause of DEPLOYMENT_GAP_S,
    a repeated change of one plugin, or any other action.
    """
    deployment: list[Mark] = []
    for mark in marks:
        action = _action(mark)
        if action == "deploy":
            deployment = [mark]
            yield mark
        elif action == "rollback" and _continues(deployment, mark):
            deployment.append(mark)  # a deployment rolls back a plugin whose code is that of its last version
        elif action not in PLUGIN_UPDATES:
            deployment = []
        elif _continues(deployment, mark):
            deployment.append(mark)
        else:
            deployment = []
            yield mark


def _continues(deployment: list[Mark], mark: Mark) -> bool:
    if not deployment or mark.time - deployment[-1].time > DEPLOYMENT_GAP_S:
        return False
    return all(_plugin(earlier) != _plugin(mark) for earlier in deployment)


def _plugin(mark: Mark) -> str:
    return mark.label.partition(" ")[2]


def _action(mark: Mark) -> str:
    return mark.label.partition(" ")[0]
