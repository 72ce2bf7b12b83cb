"""What the planner of an undo shares with the workers: the rules, and which actions are still running."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol
from uuid import UUID

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, format_oid
from partition.archive.in_flight import KINDS, InFlight, caller_of
from partition.features.background.jobs import JobState
from partition.features.scheduling.rewrites import CALLED as REWRITE
from partition.features.scheduling.sweeps import StoredSweep
from partition.features.sessions.erasures import Erasure
from partition.features.undo.reversal import (
    Conflict,
    MergeRules,
    Path,
    losing_items,
    other_differences,
    possible_counters,
    reversed_in,
    with_timers,
)
from partition.features.undo.steps import (
    ZONE_FIELDS,
    context_of,
    undone_actions,
    without_zone,
)
from partition.features.undo.tiles import reversed_tiles
from partition.features.worlds.records import AvatarDeletion
from partition.kernel.calls import Continuation
from partition.kernel.payment_stamps import stamp_id, stamp_time
from partition.kernel.system_objects import records_in
from partition.kernel.waiting.discarded import Discarded
from partition.messages.operations import Reversal

__all__ = [
    "REWRITE",
    "ZONE_FIELDS",
    "Conflict",
    "MergeRules",
    "Path",
    "Reversal",
    "context_of",
    "discarded_work",
    "erasing_actions",
    "losing_items",
    "other_differences",
    "possible_counters",
    "reversed_in",
    "reversed_tiles",
    "stamp_id",
    "stamp_time",
    "undone_actions",
    "unfinished_actions",
    "with_timers",
    "without_zone",
]


class _Snapshot(Protocol):
    """A consistent snapshot of the archive."""

    groups: Groups

    def all_images(self, kinds: Iterable[str]) -> list[Image]: ...


def discarded_work(history: _Snapshot) -> dict[UUID, str]:
    """Map the actions that have lost some of their work to its ID in the list of discarded work."""
    return {
        UUID(bytes=record.failure.action): format_oid(image.oid)
        for image in history.all_images([Discarded.KIND])
        for record in records_in([image], Discarded)
        if record.failure.action
    }


def erasing_actions(history: _Snapshot) -> set[UUID]:
    """Return the actions of the stored erasures."""
    return {UUID(bytes=erasure.action) for erasure in records_in(history.all_images([Erasure.KIND]), Erasure)}


def unfinished_actions(history: _Snapshot) -> set[UUID]:
    """Return the actions with a job or a `ctx.each`, or with a call, `then` or write-back still to run."""
    images = history.all_images(
        (*KINDS, Continuation.KIND, JobState.KIND, StoredSweep.KIND, AvatarDeletion.KIND)
    )
    callers = [caller_of(operation) for operation in InFlight(images, history.groups).operations]
    callers += (continuation.caller for continuation in records_in(images, Continuation))
    callers += (job.caller for job in records_in(images, JobState))
    callers += (sweep.caller for sweep in records_in(images, StoredSweep))
    callers += (deletion.caller for deletion in records_in(images, AvatarDeletion))
    return {UUID(bytes=caller.action) for caller in callers if caller is not None and caller.action}
