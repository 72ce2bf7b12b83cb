"""Releases the objects that a recovery has left lent; see `partition.features.transactions.recall`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.polling import attempts, retry
from connserver.cluster.admin_api.recovery import GroupLoans, OrphanedLoan, RecallLoans
from connserver.errors import ClusterError, OutcomeUnknown, Retryable

RECALL_TIMEOUT_S: Final = 30.0


def release_orphaned_loans(admin: Admin) -> Iterator[OrphanedLoan]:
    """Release and yield the orphans. Raises ClusterError unless all groups answer."""
    cutoff = max(group.newest for group in _ask_all(admin, 0.0))
    if not cutoff:
        return
    _wait_until_delivered(admin, cutoff)
    for _ in attempts(admin.clock, RECALL_TIMEOUT_S):
        is_done = True
        for group in _ask_all(admin, cutoff, release=True):
            if group.released or group.in_flight:
                is_done = False
            yield from group.released
        if is_done:
            return
    raise ClusterError(f"the groups have not released all objects within {RECALL_TIMEOUT_S:g} s")


def _wait_until_delivered(admin: Admin, cutoff: float) -> None:
    """Groups are asked one by one, so only two equal rounds prove that nothing was in flight between them."""
    previous: list[int] | None = None
    for _ in attempts(admin.clock, RECALL_TIMEOUT_S):
        groups = list(_ask_all(admin, cutoff))
        if any(group.in_flight for group in groups):
            previous = None
            continue
        forwarded = [group.forwarded for group in groups]
        if forwarded == previous:
            return
        previous = forwarded
    raise ClusterError(f"the groups have not delivered their messages within {RECALL_TIMEOUT_S:g} s")


def _ask_all(admin: Admin, cutoff: float, *, release: bool = False) -> Iterator[GroupLoans]:
    for group in admin.groups:
        ask = partial(admin.call, RecallLoans(group=group, cutoff=cutoff, release=release))
        yield retry(admin.clock, ask, (Retryable, OutcomeUnknown), FAILOVER_TIMEOUT_S)
