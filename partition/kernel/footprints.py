"""What the steps of a request or call have committed: its handler, and each `then` that continues it.

A step's *footprint* names what it has changed. If a step changes something in the footprint of earlier steps
and then fails, the plugin has compensated for them, as a refund does.
"""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from partition.kernel.handlers.effects import VOLATILE, Call, Outcome
from partition.kernel.handlers.http_results import reports_failure
from partition.messages.operations import Return
from partition.objects.schema.kinds import Kinds
from partition.objects.stored_form import read_fields

IRREVERSIBLE: Final = "sent"
"""In a footprint: events, timers and the like, which must not be repeated and show no compensation."""


def footprint_of(outcome: Outcome, kinds: Kinds) -> frozenset[str]:
    """Return what a step has changed: fields of `me`, other objects, and the targets of unawaited calls."""
    changed = set(map(format_oid, outcome.edits or ()))
    for image in outcome.images:
        if outcome.before is not None and image.oid == outcome.before.oid and image.data is not None:
            changed |= _changed_fields(outcome.before, image, kinds) or {IRREVERSIBLE}
        elif kinds.of_image(image) is not None:
            changed.add(format_oid(image.oid))
    for effect in outcome.effects:
        if type(effect) in VOLATILE:
            continue
        if getattr(effect, "deferred", False):
            continue  # its result will say whether it has changed anything; see `has_committed`
        if isinstance(effect, Call):
            changed.add(format_oid(effect.target))
        else:
            changed.add(IRREVERSIBLE)
    return frozenset(changed)


def compensates(outcome: Outcome, footprint: frozenset[str], kinds: Kinds) -> bool:
    """Whether a failing step has changed something in the footprint of the earlier steps."""
    reversible = footprint - {IRREVERSIBLE}
    return not reversible.isdisjoint(footprint_of(outcome, kinds))


def has_committed(result: Return) -> bool:
    """Whether a call has made changes that sending it again would repeat."""
    if result.is_partial:
        return True  # it has failed, but an earlier step has committed
    if reports_failure(result):
        return False
    return not result.unchanged


def has_taken_effect(result: Return) -> bool:
    """Whether a call has succeeded with changes, which a refusal by its `then` leaves in place."""
    return has_committed(result) and not result.is_partial


def _changed_fields(before: Image, after: Image, kinds: Kinds) -> set[str]:
    kind = kinds.of_image(after)
    defaults = kind.defaults() if kind is not None else {}
    old = dict(defaults)
    if before.data is not None:
        old.update(read_fields(before))
    new = {**defaults, **read_fields(after)}
    return {f"me.{name}" for name, value in new.items() if old.get(name) != value}
