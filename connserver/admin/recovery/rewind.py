"""Decides whether a recovery rewinds all groups to a common point in time.

The archive has the newest state of each group, and a consistent state of all groups from a few seconds
earlier. If calls between groups are half done in the newest states, whatever they transfer would be lost or
duplicated. The same holds for surviving logs, because each may lack its group's last commits.

There is no rewind if the states cannot disagree (one group, or a complete archive without half-done calls),
if the archive is lost, with --newest or --from, or if a log survives and archiving had stalled.

A rewind is one transaction, which supersedes the logs of all groups. The groups can therefore be recovered
one at a time afterwards, and an interrupted recovery still ends in the same state.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.recovery.sources import RecoverySource, RewindSource
from connserver.admin.recovery.survey import await_query
from connserver.cluster.admin_api.recovery import ArchiveFailed, IncompleteCalls, InspectArchive, WorldArchive
from connserver.cluster.admin_api.status import ListRoutes
from connserver.errors import ClusterError
from connserver.util.quantities import counted

INSPECT_TIMEOUT_S: Final = 310.0
MAX_UNARCHIVED_OPS: Final = 1_000
MAX_BEHIND_S: Final = 60.0
"""Beyond either limit, archiving had stalled. Logs are then discarded only if the operator asks for it."""


@dataclass(frozen=True, slots=True)
class RewindDecision:
    """Whether all groups are rewound. `explanation` describes that, or what stays inconsistent.

    `is_consistent`: no call between groups is half done afterwards, with or without a rewind.
    """

    rewinds: bool = False
    explanation: str | None = None
    is_consistent: bool = False


def decide_for_cluster(
    admin: Admin, groups: Sequence[RewindSource], *, from_archive: bool
) -> RewindDecision | None:
    """Decide for a cluster whose `groups` are all down. Returns None if it has no consistent state."""
    world = _inspect_archive(admin, groups[0].source)
    _refuse_unknown_groups(world, len(groups))
    unarchived = [group.unarchived for group in groups]
    if not world.cut and not any(unarchived):
        return RewindDecision(is_consistent=True)
    if not world.complete_at:
        return None
    moment = _describe_snapshot(world, sum(unarchived))
    has_stalled = max(unarchived) > MAX_UNARCHIVED_OPS or world.behind_s > MAX_BEHIND_S
    has_logs = any(group.has_log for group in groups)
    if has_stalled and has_logs and not from_archive:
        return RewindDecision(
            explanation="The logs are kept, because the archive is far behind them. With --archive, all "
            f"groups are instead rolled back to {moment}."
        )
    return _rewind_to(moment)


def decide_for_sources(
    admin: Admin, sources: Sequence[RecoverySource], *, newest: bool, is_foreign: bool
) -> RewindDecision:
    """Decide for groups whose `sources` are settled. With `newest`, the operator has declined a rewind.

    If the archive `is_foreign`, it may have more groups than this cluster; those start by themselves.
    """
    routes = admin.call(ListRoutes()).routes
    archived = {source.group for source in sources if source.archive}
    if not archived:
        return RewindDecision(is_consistent=len(routes) == 1 or all(each.keeps_era for each in sources))
    world = _inspect_archive(admin, sources[0])
    if not is_foreign:
        _refuse_unknown_groups(world, len(routes))
    incomplete = [calls for calls in world.cut if archived & {calls.source, calls.target}]
    if not incomplete:
        # The archive follows a group that is served, but may lack the end of any other log.
        served = {route.group for route in routes if route.state == "ready"}
        return RewindDecision(is_consistent=len(archived | served) == len(routes))
    covers_all_groups = len(sources) == len(routes)
    uses_a_log = any(source.op and not source.archive for source in sources)
    can_rewind = covers_all_groups and not uses_a_log and bool(world.complete_at)
    if can_rewind and not newest:
        return _rewind_to(_describe_snapshot(world, 0))
    return RewindDecision(
        explanation=f"Calls between groups are incomplete: {'; '.join(map(_describe, incomplete))}."
    )


def _rewind_to(moment: str) -> RewindDecision:
    explanation = (
        f"All groups are rolled back to {moment}, so that no call between them is half done. With --newest "
        "each group resumes from its latest state."
    )
    return RewindDecision(rewinds=True, explanation=explanation, is_consistent=True)


def _describe_snapshot(world: WorldArchive, unarchived: int) -> str:
    moment = f"{world.complete_at} UTC, {world.behind_s:.1f} s before the last write to the archive"
    if unarchived:
        moment += f", and lose {counted(unarchived, 'later operation')} that only the logs have"
    return moment


def _refuse_unknown_groups(world: WorldArchive, group_count: int) -> None:
    if world.groups > group_count:
        raise ClusterError(
            f"nothing was changed: PostgreSQL has {world.groups} groups, and the nodes know only "
            f"{group_count} so far, because their workers are still starting: repeat the command in a few "
            "seconds"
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
