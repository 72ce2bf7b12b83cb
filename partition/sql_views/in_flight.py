"""Finds the calls and entities that a snapshot has in flight: sent by one group, and not yet received.

A transfer in flight has left the payer and not reached the payee, and an entity that is being handed over is
stored only in its message. A total needs both to add up.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import orjson

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, format_oid
from connserver.storage.outbox_state import CURSOR, OUTBOX_MESSAGE
from partition.group.messaging.operations import (
    CallEntity,
    CallObject,
    Handover,
    Operation,
    Return,
    read_operation,
)
from partition.objects.stored_form import readable


def operations_in_flight(images: Iterable[Image], groups: Groups) -> Iterator[Operation]:
    """Yield the operations that their targets have yet to execute, given all outbox messages and cursors."""
    stored = [(image.kind, groups.of(image.oid), fields) for image, fields in readable(images)]
    executed = {
        (fields["source"], group): fields["number"] for kind, group, fields in stored if kind == CURSOR
    }
    for kind, group, fields in stored:
        # The sender keeps a message until its execution is confirmed.
        if kind == OUTBOX_MESSAGE and fields["number"] > executed.get((group, fields["target"]), 0):
            yield read_operation(fields["body"])


def entities_in(operations: Iterable[Operation]) -> list[Image]:
    """Return the entities that are being handed over, each under the ID that it has at home."""
    images = {
        each.entity: Image(each.entity, each.kind, each.schema, each.data)
        for each in operations
        if isinstance(each, Handover) and each.data is not None
    }
    return list(images.values())


def calls_in(operations: Iterable[Operation]) -> Iterator[tuple[str | None, str | None, str]]:
    """Yield each `ctx.call` with its target, its method, and its numeric arguments except sensitive ones.

    A result on its way to the caller's `then` has neither target nor method. A client's request on its way
    to an avatar is left out: nothing has been paid for it, so its arguments must not count.
    """
    for operation in operations:
        match operation:
            case (CallObject() as call) | CallEntity(call=call, result=None, world=""):
                numbers = {
                    name: value
                    for name, value in call.arguments.items()
                    if type(value) in (int, float) and name not in call.sensitive
                }
                yield format_oid(call.target), call.method, orjson.dumps(numbers).decode()
            case Return() | CallEntity(result=Return()):
                yield None, None, "{}"
