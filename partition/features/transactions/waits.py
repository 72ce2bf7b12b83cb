"""Describes a group's stalled and postponed transactions for operators."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from connserver.cluster.messages.nodes import WaitRecord
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import format_oid
from partition.features.core import Core
from partition.kernel.waiting.postponed import Delay

SHOWN_WAITS: Final = 8
"""A group reports this many of its oldest loans, and as many rows of postponed transactions."""


def describe_waits(core: Core) -> list[WaitRecord]:
    """Return the rows for `status`. Only what has waited for STALLED_LOAN_S is listed."""
    return [
        wait
        for waits in (_stalled_loans(core), _postponed(core))
        for wait in sorted(waits, key=lambda each: -each.seconds)[:SHOWN_WAITS]
    ]


def _stalled_loans(core: Core) -> Iterator[WaitRecord]:
    loans = core.loans
    groups = core.router.groups
    stalled = list(filter(loans.is_stalled, loans.locks))
    down = list(filter(core.outbox.is_stalled, range(len(groups)))) if stalled else []
    for body in stalled:
        lock = loans.locks[body]
        image = core.store.image(body)
        assert lock.loan is not None
        # A lender knows only where the handler runs, and the transaction may be stuck on its way there.
        target = groups.of(lock.loan.target)
        yield WaitRecord(
            state="lent",
            oid=format_oid(lock.loan.oid),
            kind=image.kind if image else "",
            method=lock.loan.called,
            waits_for_group=down[0] if down and target not in down else target,
            seconds=int(max(core.turn.now - lock.loan.ticket[0], core.turn.world_time - lock.since)),
            waiters=lock.waiters,
        )


def _postponed(core: Core) -> Iterator[WaitRecord]:
    similar: defaultdict[tuple[str, int], list[Delay]] = defaultdict(list)
    for each in core.executor.postponed.delays():
        if core.turn.now - each.since > STALLED_LOAN_S:
            similar[each.method, core.router.groups.of(each.obstacle)].append(each)
    for (method, number), calls in similar.items():
        oldest = min(calls, key=lambda each: each.since)
        seconds = int(core.turn.now - oldest.since)
        yield WaitRecord(
            state="postponed",
            oid=format_oid(oldest.obstacle),
            kind="",
            method=method,
            waits_for_group=number,
            seconds=seconds,
            waiters=len(calls),
        )
