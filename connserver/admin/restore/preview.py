"""What a restore will do, and its description for the operator."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from msgspec import field

from connserver.admin.backup.replay_plan import ReplayPlan, describe_replay
from connserver.admin.backup.targets import format_time
from connserver.admin.restore.fetched import Fetched
from connserver.admin.restore.source import (
    CLOSE_ENOUGH_S,
    describe_moment,
)
from connserver.cluster.admin_api.base import AdminRecord
from connserver.util.quantities import counted

MAX_LISTED_UPDATES: Final = 10


class RestorePreview(AdminRecord):
    """What a restore does. `present_objects` is None if the present data cannot be read."""

    cluster: str
    source: Fetched
    origin: str
    objects: int
    present_objects: int | None
    plugins: dict[str, str]
    groups: int
    warnings: list[str]
    loses_last_changes: bool = False
    """Whether the saved present data would lack acknowledged changes."""
    ledger: ReplayPlan = field(default_factory=ReplayPlan)
    code: tuple[str, ...] = ()
    """See `Contents`."""
    replaces_data: bool = True


def plan_text(preview: RestorePreview) -> str:
    """Return the plan as every command prints it."""
    items = [f"  - {sentence}" for sentence in describe_restore(preview, time.time())]
    return "\n".join([f"To restore {preview.cluster}:", *items])


def describe_restore(preview: RestorePreview, now: float) -> Iterator[str]:
    """Yield sentences about a restore, with times in this computer's zone."""
    source = preview.source
    yield from describe_moment(source).splitlines()
    if source.branches and any(ending.role == "rival" for ending in source.endings):
        yield "In production, --cluster-id rejects the other branches, whose backups then expire."
    if source.time and source.requested_time and source.requested_time - source.time > CLOSE_ENOUGH_S:
        gap = _span(source.requested_time - source.time)
        yield f"That is {gap} before the requested time; the backups have no moment in between."
    if preview.origin:
        yield preview.origin
    present = "cannot be read" if preview.present_objects is None else f"has {preview.present_objects:,}"
    comparison = f"; the present data {present}" if preview.replaces_data else ""
    yield f"It has {counted(preview.objects, 'object')}{comparison}."
    if preview.groups > 1:
        yield f"The game runs with {preview.groups} partition groups."
    if plugins := ", ".join(preview.code):
        yield f"The plugins return to their code of that moment: {plugins}. Their directories do not change."
    since = "since then"
    if source.time is not None and source.time <= now:  # a wrong clock can date a backup in the future
        since = f"of the last {_span(now - source.time)}"
    if preview.replaces_data:
        yield f"The game LOSES all changes {since}, except the payments, erasures and access in its ledger."
    else:
        yield f"It lacks any changes {since}. Resend that time's webhooks; no payment is credited twice."
    yield from describe_replay(preview.ledger)
    for update in source.later_updates[:MAX_LISTED_UPDATES]:
        code = f": {update.code}" if update.code else ""
        yield f"It goes back before `{update.label}` of {format_time(update.time)}{code}."
    if unlisted := source.later_updates[MAX_LISTED_UPDATES:]:
        yield f"It also goes back before {counted(len(unlisted), 'later update')}."
    if preview.replaces_data:
        yield "The game stops, its present data is kept, and it starts again. Players are disconnected."
    yield from (f"Warning: {warning}." for warning in preview.warnings)


def _span(seconds: float) -> str:
    for unit, length in (("day", 86_400), ("hour", 3_600), ("minute", 60)):
        if seconds >= 2 * length:
            return counted(round(seconds / length), unit)
    return counted(max(0, round(seconds)), "second")
