"""Converts a planned change of an object into the request that the workers carry out. Pure."""

from __future__ import annotations

from connserver.admin.history.plan import ObjectUndo
from connserver.admin.history.reading import fields_of
from partition.group.messaging.operations import Reversal
from partition.objects.kinds import NAME, TIMER
from partition.objects.undo_steps import context_of, intermediate_state
from partition.objects.undoing import Fields, other_differences


def reversal_of(undoing: ObjectUndo) -> Reversal:
    """Describe what the cluster must do with an object, with only the fields that differ."""
    image, present, target, rules = undoing.image, undoing.before, undoing.after, undoing.rules
    name = str((fields_of(image) or {}).get("name" if image.kind == TIMER else NAME, ""))
    if image.kind == TIMER:
        return Reversal(image.oid, TIMER, 1, name, _copy(present), None, _copy(target))
    context: dict[str, object] = {}
    if present is not None and target is not None:
        differing = {field for field in {**present, **target} if present.get(field) != target.get(field)}
        # Counters can be adjusted whatever else changes, so they need no context.
        if rules.has_timer or other_differences(present, target, rules):
            context = context_of(present, differing)
        present, target = (
            {key: state[key] for key in state if key in differing} for state in (present, target)
        )
    return Reversal(
        oid=image.oid,
        kind=image.kind,
        schema=image.schema,
        name=name,
        present=_copy(present),
        common=_copy(intermediate_state(present, target, rules)),
        target=_copy(target),
        context=context,
        counters=tuple(sorted(rules.counters)),
        timers=undoing.timers,
        has_timer=rules.has_timer,
    )


def _copy(fields: Fields | None) -> dict[str, object] | None:
    return None if fields is None else dict(fields)
