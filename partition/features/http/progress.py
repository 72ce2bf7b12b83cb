"""What an unfinished HTTP request has committed, and where it continues after a failure.

A request is a chain of *steps* on one object: its handler, and the `then` of each call whose `Reply` a step
returns. A step's *footprint* names what it changed. If a step changes something in the footprint of earlier
steps and then fails, the plugin has compensated for them, as a refund does. See `steps`.
"""

from __future__ import annotations

from typing import Any, Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from connserver.protocol.records import Record, field, replace
from partition.callbacks.effects import VOLATILE, Call, Caller, Outcome, RoomJoin, StartJob
from partition.callbacks.http_results import is_error_response
from partition.messages.operations import Return
from partition.objects.kinds import Kinds
from partition.objects.stored_form import read_fields

IRREVERSIBLE: Final = "sent"
"""In a footprint: events, timers and the like, which must not be repeated and show no compensation."""


class Awaited(Record, kw_only=True, omit_defaults=True):
    """The stored form of the effect that a request awaits.

    That is a `RoomJoin` if `room` is set, a `StartJob` if `job` is set, and otherwise a `Call`.
    """

    target: int
    origin: int
    then: str
    arguments: dict[str, Any]
    method: str = ""
    room: str = ""
    fields: dict[str, Any] = field(default_factory=dict)
    others: tuple[int, ...] = ()
    job: StartJob | None = None

    @staticmethod
    def of(outcome: Outcome) -> Awaited | None:
        """What a deferred outcome waits for; None if that is a non-durable background function."""
        for effect in outcome.effects:
            if isinstance(effect, StartJob) and effect.deferred:
                job = replace(effect, arguments={})
                return Awaited(
                    target=0, origin=job.origin, then=job.then, arguments=effect.arguments, job=job
                )
            if isinstance(effect, Call | RoomJoin) and effect.deferred:
                details: dict[str, Any] = (
                    {"target": effect.target, "method": effect.method}
                    if isinstance(effect, Call)
                    else {
                        "target": effect.user,
                        "room": effect.room,
                        "fields": effect.fields,
                        "others": effect.others,
                    }
                )
                return Awaited(origin=effect.origin, then=effect.then, arguments=effect.arguments, **details)
        return None

    def effect(self) -> Call | RoomJoin | StartJob:
        """Rebuild the effect."""
        if self.job is not None:
            return replace(self.job, arguments=self.arguments)
        common: dict[str, Any] = {"origin": self.origin, "then": self.then, "arguments": self.arguments}
        if not self.room:
            return Call(target=self.target, method=self.method, deferred=True, **common)
        return RoomJoin(
            room=self.room,
            user=self.target,
            join=True,
            fields=self.fields,
            others=self.others,
            deferred=True,
            **common,
        )


class Progress(Record, omit_defaults=True):
    """The state of an unfinished request with an idempotency key.

    `footprint` covers all committed steps and their calls. `result` is set if the `awaited` call has
    committed something, so that it must not be sent again. `parked` is the id of the
    continuation if its `then` has failed, and otherwise 0.
    """

    footprint: frozenset[str]
    awaited: Awaited
    caller: Caller
    result: Return | None = None
    parked: int = 0


def footprint_of(outcome: Outcome, kinds: Kinds) -> frozenset[str]:
    """Return what a step has changed: fields of `me`, other objects, and the targets of unawaited calls."""
    changed = set(map(format_oid, outcome.edits or ()))
    for image in outcome.images:
        if outcome.before is not None and image.oid == outcome.before.oid and image.data is not None:
            changed |= _changed_fields(outcome.before, image, kinds) or {IRREVERSIBLE}
        elif kinds.of_image(image) is not None:
            changed.add(format_oid(image.oid))
    for effect in outcome.effects:
        if type(effect) not in VOLATILE and not getattr(effect, "deferred", False):
            changed.add(format_oid(effect.target) if isinstance(effect, Call) else IRREVERSIBLE)
    return frozenset(changed)


def compensates(outcome: Outcome, footprint: frozenset[str], kinds: Kinds) -> bool:
    """Whether a failing step has changed something in the footprint of the earlier steps."""
    return not (footprint - {IRREVERSIBLE}).isdisjoint(footprint_of(outcome, kinds))


def has_committed(result: Return) -> bool:
    """Whether a call has made changes that sending it again would repeat."""
    has_succeeded = result.error is None and not is_error_response(result.value)
    return result.is_partial or (has_succeeded and not result.unchanged)


def _changed_fields(before: Image, after: Image, kinds: Kinds) -> set[str]:
    kind = kinds.of_image(after)
    defaults = kind.defaults() if kind is not None else {}
    old = {**defaults, **(read_fields(before) if before.data is not None else {})}
    new = {**defaults, **read_fields(after)}
    return {f"me.{name}" for name, value in new.items() if old.get(name) != value}
