"""A change of which `Ties` shows the planner only a part, such as one without its spent timer."""

from __future__ import annotations

from dataclasses import dataclass, field, fields

from connserver.admin.history.change import Change
from connserver.cluster.messages import Image


@dataclass(frozen=True, slots=True, kw_only=True)
class TrimmedChange(Change):
    """`recorded` is the whole change. `timer_target` still counts as an object whose timer was changed."""

    recorded: Change = field(compare=False, repr=False)
    timer_target: int = 0


def trimmed(row: Change, before: Image | None, after: Image | None, timer_target: int = 0) -> TrimmedChange:
    """Return a row with only these states."""
    values = {each.name: getattr(row, each.name) for each in fields(Change)}
    values.update(before=before, after=after)
    return TrimmedChange(**values, recorded=row, timer_target=timer_target)


def as_recorded(row: Change) -> Change:
    """Return a row as the history has it."""
    return row.recorded if isinstance(row, TrimmedChange) else row
