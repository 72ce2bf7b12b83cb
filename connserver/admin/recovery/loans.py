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
    previous = None
    for _ in attempts(admin.clock, RECALL_TIMEOUT_S):
        groups = list(_ask_all(admin, cutoff))
        hops = None if any(group.in_flight for group in groups) else [group.forwarded for group in groups]
        # Two equal rounds prove that nothing was in flight between them.
        if hops is not None and hops == previous:
            break
        previous = hops
    else:
        raise ClusterError(f"the groups have not delivered their messages within {RECALL_TIMEOUT_S:g} s")
    for _ in attempts(admin.clock, RECALL_TIMEOUT_S):
        is_done = True
        for group in _ask_all(admin, cutoff, release=True):
            is_done &= not (group.released or group.in_flight)
            yield from group.released
        if is_done:
            return
    raise ClusterError(f"the groups have not released all objects within {RECALL_TIMEOUT_S:g} s")


def _ask_all(admin: Admin, cutoff: float, *, release: bool = False) -> Iterator[GroupLoans]:
    for group in admin.groups:
        ask = partial(admin.call, RecallLoans(group=group, cutoff=cutoff, release=release))
        yield retry(admin.clock, ask, (Retryable, OutcomeUnknown), FAILOVER_TIMEOUT_S)
