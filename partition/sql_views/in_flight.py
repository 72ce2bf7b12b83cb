"""Turns what a snapshot has in flight into rows of the views. Pure.

An entity that is being handed over is stored only in its message, and so are the edits of a transaction that
has committed. Both are certain to arrive, so they are laid over the stored objects. The outcome of a plain
call depends on its handler, so calls can only be listed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgpack
import orjson

from connserver.cluster.messages import Image
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.archive.in_flight import InFlight
from partition.messages.operations import CallMode, CallObject, Return, UndoTransaction, WriteBack
from partition.messages.world_operations import CallEntity, Handover
from partition.objects.stored_form import DamagedObject
from partition.objects.tracking.edits import edited_image


def overlay_of(in_flight: InFlight, read: Callable[[list[int]], Iterable[Image]]) -> list[Image]:
    """Return the images that replace stored ones, which `read` supplies. A deleted object has no data.

    An entity that is being handed over has the ID that it has at home.
    """
    images: dict[int, Image] = {}
    # By (public ID, ticket) of each loan, the ID under which the lent object is stored.
    bodies = {(each.loan.oid, each.loan.ticket): each.body for each in in_flight.loans}
    backs = [each for each in in_flight.operations if isinstance(each, WriteBack)]
    for each in in_flight.operations:
        if isinstance(each, UndoTransaction):
            backs += [WriteBack(each.ticket, part.to, part.edits) for part in each.unwritten]
            for part in each.unwritten:
                if part.is_restored and (step := part.reversal) is not None:
                    oid = part.to.oid
                    images[oid] = Image(oid, step.kind, step.schema, msgpack.packb(step.target))
        elif isinstance(each, Handover) and each.data is not None:
            images[each.entity] = Image(each.entity, each.kind, each.schema, each.data)
            if each.loan is not None:
                bodies[each.entity, each.loan.ticket] = each.entity
    # Like the lender, ignore a write-back without its loan, which `recover` can leave behind.
    write_backs = {
        bodies[each.to.oid, each.ticket]: each
        for each in backs
        if each.edits != {} and (each.to.oid, each.ticket) in bodies  # None as `edits` is a deletion
    }
    if stored := sorted(write_backs.keys() - images.keys()):
        images.update((image.oid, image) for image in read(stored))
    return [
        _edited(image, write_backs[oid]) if oid in write_backs else image for oid, image in images.items()
    ]


def calls_in(in_flight: InFlight) -> Iterator[tuple[str | None, str | None, str]]:
    """Yield each plain `ctx.call` with its target, method and numeric arguments, except sensitive ones.

    A result on its way to the caller's `then` has neither target nor method. Clients' requests and the
    inputs and hooks that wait are left out: nothing has been paid for them, so they must not count.
    """
    for operation in in_flight.operations:
        match operation:
            case (CallObject() as call) | CallEntity(call=call, result=None, world="") if (
                call.mode is CallMode.PLAIN
            ):
                numbers = {
                    name: value
                    for name, value in call.arguments.items()
                    if type(value) in (int, float) and name not in call.sensitive
                }
                yield format_oid(call.target), call.method, orjson.dumps(numbers).decode()
            case Return() | CallEntity(result=Return()):
                yield None, None, "{}"


def _edited(image: Image, back: WriteBack) -> Image:
    try:
        return edited_image(image, back.edits)
    except DamagedObject, AttributeError, LookupError, TypeError:
        return replace(image, data=b"")  # it is reported as unreadable, and the other rows stay current
