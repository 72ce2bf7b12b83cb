"""Decides whether a recovery rewinds all groups to a common point in time.

The archive has the newest state of each group, and a consistent state of all groups from a few seconds
earlier. If calls between groups are half done in the newest states, whatever they transfer would be lost or
duplicated.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.recovery.sources import RecoverySource
from connserver.admin.recovery.survey import await_query
from connserver.cluster.admin_api.recovery import ArchiveFailed, IncompleteCalls, InspectArchive, WorldArchive
from connserver.cluster.admin_api.status import ListRoutes
from connserver.errors import ClusterError

INSPECT_TIMEOUT_S: Final = 310.0


@dataclass(frozen=True, slots=True)
class RewindDecision:
    """Whether all groups are rewound. `explanation` describes that, or the calls that stay half done."""

    rewinds: bool = False
    explanation: str | None = None


def decide_rewind(
    admin: Admin, sources: Sequence[RecoverySource], *, newest: bool, is_foreign: bool
) -> RewindDecision:
    """Decide for the groups in `sources`. With `newest`, the operator has declined a rewind.

    If the archive `is_foreign`, it may have more groups than this cluster; those start by themselves.
    """
    archived = {source.group for source in sources if source.archive}
    group_count = len(admin.call(ListRoutes()).routes) if archived else 0
    if not group_count:
        return RewindDecision()
    world = _inspect_archive(admin, sources[0])
    if not is_foreign and world.groups > group_count:
        raise ClusterError(
            f"nothing was changed: PostgreSQL has {world.groups} groups, and the nodes know only "
            f"{group_count} so far, because their workers are still starting: repeat the command in a few "
            "seconds"
        )
    incomplete = [calls for calls in world.cut if archived & {calls.source, calls.target}]
    if not incomplete:
        return RewindDecision()
    can_rewind = len(sources) == group_count and all(source.archive or not source.op for source in sources)
    if can_rewind and world.complete_at and not newest:
        return RewindDecision(
            True,
            f"All groups are rolled back to {world.complete_at} UTC, {world.behind_s:.1f} s before the last "
            "write, so that no call between them is half done. With --newest each group resumes from its "
            "latest archived state.",
        )
    return RewindDecision(
        False, f"Calls between groups are incomplete: {'; '.join(map(_describe, incomplete))}."
    )


def _describe(calls: IncompleteCalls) -> str:
    count = "1 call" if calls.count == 1 else f"{calls.count} calls"
    remainder = "sender's side is archived, so what they transfer is lost"
    if calls.without == "cause":
        remainder = "receiver's side is archived, so what they transfer is duplicated"
    return f"for {count} from group {calls.source} to group {calls.target}, only the {remainder}"


def _inspect_archive(admin: Admin, source: RecoverySource) -> WorldArchive:
    request = InspectArchive(group=source.group, node=source.node)
    reply = await_query(admin.clock, lambda: admin.call(request), INSPECT_TIMEOUT_S)
    if not isinstance(reply, WorldArchive):
        error = reply.error if isinstance(reply, ArchiveFailed) else "PostgreSQL is too slow"
        raise ClusterError(f"nothing was changed: the calls between groups cannot be read: {error}")
    return reply
