"""Finds the calls that a snapshot has in flight: sent by one group, and not yet executed by another.

A transfer in flight has left the payer and not reached the payee, so a total needs these calls to add up.
Only numeric arguments are shown, and no sensitive ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import orjson

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, format_oid
from connserver.storage.outbox_state import CURSOR, OUTBOX_MESSAGE
from partition.group.messaging.operations import CallObject, Return, read_operation
from partition.objects.stored_form import readable


def calls_in_flight(images: Iterable[Image], groups: Groups) -> Iterator[tuple[str | None, str | None, str]]:
    """Yield each call's target, method and JSON arguments, given all outbox messages and cursors.

    A result on its way to the caller's `then` has neither target nor method.
    """
    stored = [(image.kind, groups.of(image.oid), fields) for image, fields in readable(images)]
    executed = {
        (fields["source"], group): fields["number"] for kind, group, fields in stored if kind == CURSOR
    }
    for kind, group, fields in stored:
        # The sender keeps a message until its execution is confirmed.
        if kind != OUTBOX_MESSAGE or fields["number"] <= executed.get((group, fields["target"]), 0):
            continue
        match read_operation(fields["body"]):
            case CallObject() as call:
                numbers = {
                    name: value
                    for name, value in call.arguments.items()
                    if type(value) in (int, float) and name not in call.sensitive
                }
                yield format_oid(call.target), call.method, orjson.dumps(numbers).decode()
            case Return():
                yield None, None, "{}"
