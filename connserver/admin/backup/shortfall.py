"""Explains why the moment that a time selects is not what the game had at that time. Pure."""

from __future__ import annotations

from math import inf

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.names import RESTORE
from connserver.admin.backup.targets import format_time


def describe_shortfall(catalog: Catalog, time: float | None) -> str:
    """Return the reason, or "". Without it, an early moment would look like that of an idle game."""
    moment = catalog.moment_at(time)
    limit = inf if time is None else time
    marks = (mark for mark in catalog.marks if mark.label == RESTORE and mark.cluster_id == moment.cluster_id)
    replaced_at = max((mark.time for mark in marks if mark.time < limit), default=0)
    if moment.time <= replaced_at:  # the restored data has no moment before its first full backup
        return (
            f"this is the data that a restore replaced at {format_time(replaced_at)}; for the restored "
            "data, select the same moment as that restore did"
        )
    restorable = {each.time for each in catalog.moments}
    for increment in reversed(catalog.increments):
        is_later = increment.cluster_id == moment.cluster_id and moment.time < increment.time <= limit
        if is_later and increment.time not in restorable:
            return (
                f"the changes from {format_time(moment.time)} to {format_time(increment.time)} cannot be "
                f"restored, because {catalog.location} lacks a file; see `cs-cluster backup check`"
            )
    if replaced_at:
        return (
            f"this is the data of a server that went on after its replacement at {format_time(replaced_at)}"
        )
    return ""
