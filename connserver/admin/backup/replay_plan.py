"""Tells the operator which entries of the ledger a restore applies again, and whether the game opens."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from connserver.admin.ledger import HOW_TO_OPEN
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.ledger import LedgerRow
from connserver.errors import ClusterError
from connserver.protocol.records import field
lazy from partition.interface.ledger import Merge

MAX_SHOWN: Final = 5
"""The entries that are named for each type and source."""
MAX_SHOWN_CHARS: Final = 100


class ReplayPlan(AdminRecord):
    """The `entries` to apply, in order, and the names of the `secrets` that keep their later values."""

    entries: list[LedgerRow] = field(default_factory=list)
    left_out: list[LedgerRow] = field(default_factory=list)
    secrets: list[str] = field(default_factory=list)
    waiting: list[LedgerRow] = field(default_factory=list)
    stays_closed: bool = False
    gate_fields: list[str] = field(default_factory=list)
    is_backup_closed: bool = False

    @staticmethod
    def of(merge: Merge) -> ReplayPlan:
        """Return the plan of a merge."""
        states = merge.closure.fields if merge.closure else {}
        return ReplayPlan(
            entries=merge.replayed(),
            left_out=merge.left_out,
            secrets=sorted(merge.secrets),
            waiting=merge.waiting(),
            stays_closed=merge.closure is not None,
            gate_fields=[f"{kind}.{name}" for kind, names in states.items() for name in names],
            is_backup_closed=merge.is_backup_closed,
        )


def refuse_unused_selectors(merge: Merge) -> None:
    """Raise ClusterError for a mistyped --leave-out, which would repeat what it was to prevent."""
    if merge.unused_selectors:
        choices = ["all", *_by_selector([*merge.replayed(), *merge.left_out])]
        raise ClusterError(
            f"--leave-out {min(merge.unused_selectors)!r} matches nothing that would be applied again; use "
            f"an entry's ID, or one of: {', '.join(choices)}"
        )


def describe_replay(plan: ReplayPlan) -> Iterator[str]:
    """Yield paragraphs, whose further lines are indented."""
    if plan.entries:
        heading = "Applied again from the ledger, before players can log in (see --leave-out):"
        yield "\n".join([heading, *_lines(plan.entries)])
    if uncompared := sum(entry.is_uncompared for entry in plan.entries):
        yield f"{uncompared:,} of these payments cannot be compared with their first run."
    if plan.waiting:
        yield "\n".join(["Payments that still wait, in `cs-cluster parked list`:", *_lines(plan.waiting)])
    if plan.left_out:
        yield "\n".join(["LEFT OUT, and not applied again:", *_lines(plan.left_out)])
    if plan.secrets:
        yield f"These secrets keep their later values: {', '.join(plan.secrets)}."
    if plan.gate_fields:
        yield f"These fields, which the gate reads, keep their later values: {', '.join(plan.gate_fields)}."
    if plan.stays_closed:
        yield f"The game STAYS CLOSED for maintenance. {HOW_TO_OPEN}"
    elif plan.is_backup_closed:
        yield "The game was CLOSED for maintenance at that moment, and that returns too. Open it as usual."


def _by_selector(entries: list[LedgerRow]) -> dict[str, list[LedgerRow]]:
    groups: dict[str, list[LedgerRow]] = {}
    for entry in entries:
        groups.setdefault(shlex.quote(f"{entry.type}:{entry.source}"), []).append(entry)
    return dict(sorted(groups.items()))


def _lines(entries: list[LedgerRow]) -> Iterator[str]:
    for selector, group in _by_selector(entries).items():
        yield f"      {selector} ({len(group):,})"
        for entry in group[:MAX_SHOWN]:
            text = f"{entry.object_name or entry.object}  {entry.reference}".strip()[:MAX_SHOWN_CHARS]
            yield f"        {entry.id}  {text if text.isprintable() else ascii(text)}"
        if len(group) > MAX_SHOWN:
            yield f"        and {len(group) - MAX_SHOWN:,} more"
