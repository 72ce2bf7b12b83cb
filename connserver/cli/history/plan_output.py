"""Presents an undo plan as text and as JSON, with sensitive fields masked."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from connserver.admin.history.differences import differences
from connserver.cli.history.listing import as_row, show_changes
from connserver.admin.history.plan import Plan, Undoing
from connserver.admin.history.reading import Change, fields_of, title
from connserver.admin.times import shown_moment
from connserver.cli.output import console, echo, table
from connserver.protocol.ids import format_oid
from partition.objects.kinds import NAME


def show(plan: Plan, others: Sequence[Change]) -> None:
    """Print what would change, what others have done since, and what would stay."""
    if plan.undone:
        echo("These actions would be undone:")
        show_changes([row for rows in reversed(plan.undone) for row in rows], is_more=False, as_json=False)
        echo("\nAfter that:")
        console().print(table(("object", "change"), [(row["object"], row["what"]) for row in _objects(plan)]))
    if others:
        echo("\nOthers have changed these objects since, and that stays:")
        show_changes(others, is_more=False, as_json=False)
    if plan.skipped:
        echo('\nThese changes would stay, because their kinds are declared with undo="skip":')
        show_changes(plan.skipped[::-1], is_more=False, as_json=False)
    if plan.stays:
        echo("\nThese actions would stay:")
        firsts = ((staying.changes[0], staying.reason) for staying in reversed(plan.stays))
        rows = [
            (shown_moment(row.at), row.user or "server", row.called, why, row.action) for row, why in firsts
        ]
        console().print(table(("time (UTC)", "by", "called", "because", "action"), rows))
        _show_hints(plan)
    if not plan.objects:
        echo("Nothing can be undone." if plan.stays or plan.skipped else "There is nothing to undo.")


def _show_hints(plan: Plan) -> None:
    causes = {staying.cause for staying in plan.stays}
    if "payment" in causes:
        echo("To undo payments too, add --include-payments.")
    if "protected" in causes:
        echo("To undo changes of protected objects too, add --include-protected.")
    for name in sorted({name for staying in plan.stays for name in staying.counters}):
        echo(f"If {name} is an amount like gold, and not a time, maximum, id or index, add --counter {name}.")


def summary(plan: Plan, undo: UUID) -> str:
    """Say how much an undo has reversed. Only a complete one is called done."""
    way_back = f"`cs-cluster undo --action {undo}` takes it back"
    left = [
        _count(len(rows), noun) for rows, noun in ((plan.stays, "action"), (plan.skipped, "change")) if rows
    ]
    if not left:
        return f"done; {way_back}"
    return (
        f"partly reversed: {_count(len(plan.undone), 'action')} undone, {' and '.join(left)} kept; {way_back}"
    )


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def as_document(plan: Plan, undo: UUID | None) -> dict[str, Any]:
    """Describe a plan for programs. `undo` is the id of the undo, if it was carried out."""
    return {
        "undo": None if undo is None else str(undo),
        "complete": not plan.stays and not plan.skipped,
        "undone": [as_row(row) for rows in reversed(plan.undone) for row in rows],
        "objects": _objects(plan),
        "skipped": [as_row(row) for row in reversed(plan.skipped)],
        "stays": [
            {
                "action": str(staying.changes[0].action),
                "called": staying.changes[0].called,
                "reason": staying.reason,
                "cause": staying.cause,
                "counters": list(staying.counters),
            }
            for staying in reversed(plan.stays)
        ],
    }


def _objects(plan: Plan) -> list[dict[str, Any]]:
    return [_describe(undoing, plan) for undoing in plan.objects if undoing.before != undoing.after]


def _describe(undoing: Undoing, plan: Plan) -> dict[str, Any]:
    image, before, after = undoing.image, undoing.before, undoing.after
    return {
        "oid": format_oid(image.oid),
        "kind": image.kind,
        "name": (fields_of(image) or {}).get(NAME, ""),
        "before": before and plan.masking.apply(image.kind, before),
        "after": after and plan.masking.apply(image.kind, after),
        "object": title(image),
        "what": differences(before, after, image.kind, plan.masking),
    }
