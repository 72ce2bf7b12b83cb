"""Finds unfinished actions: those with a call between objects that is in flight or parked, or a job."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from connserver.admin.history.reading import HistoryReader
from connserver.protocol.ids import LOCALS, object_id
from connserver.protocol.records import record_reader
from connserver.storage.outbox_state import CURSOR, OUTBOX_MESSAGE
from partition.callbacks.effects import Caller
from partition.group.messaging.calls import Continuation
from partition.group.messaging.jobs import JobState
from partition.group.messaging.operations import CallEntity, Return, read_operation
from partition.objects.store import Store
from partition.regrouping import calls_in_flight

KINDS: Final = (OUTBOX_MESSAGE, CURSOR)

_read_continuation = record_reader(Continuation)
_read_job = record_reader(JobState)


def unfinished_actions(history: HistoryReader, parked: Iterable[int]) -> set[UUID]:
    """Return the ids of the unfinished actions. `parked` holds the ids of the parked calls."""
    store = Store()
    for first in history.groups.firsts:  # a group keeps its outbox in its first partition
        store.load(history.images(object_id(first, 0), object_id(first, LOCALS - 1), KINDS))
    callers: list[Caller | None] = [_caller_of(history, oid) for oid in parked]
    callers += (_read_job(data).caller for data in history.data_of_kind(JobState.KIND))
    for _, body in calls_in_flight(store, history.groups):
        operation = read_operation(body)
        if isinstance(operation, Return):
            callers.append(_caller_of(history, operation.continuation))
        elif isinstance(operation, CallEntity):
            callers.append(operation.call.caller)
        else:
            callers.append(getattr(operation, "caller", None))
    return {UUID(bytes=caller.action) for caller in callers if caller is not None and caller.action}


def _caller_of(history: HistoryReader, continuation: int) -> Caller | None:
    """Return the caller of the call whose result a stored continuation waits for."""
    image = history.image(continuation)
    if image is None or image.data is None or image.kind != Continuation.KIND:
        return None
    return _read_continuation(image.data).caller
