"""The two forms in which a handler waits for its next attempt.

An *operation* is stored in a `Waiter`, and is executed again as if it had just arrived. `Work` stays in
memory, because its owner stores it in another form, such as a timer, or because it may be lost.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from math import inf
from typing import Any, ClassVar, Final

from msgspec import Struct

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.protocol.ids import format_oid
from connserver.protocol.records import Record, pack_record
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CRASHING_HANDLER, CrashGuard, guarded
from partition.kernel.handlers.effects import Call
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import Fields, StoredRecord, SystemObjects
from partition.messages.decoding import read_operation
from partition.messages.operations import Operation, Refusal
from partition.messages.payments import OwedStep
from partition.messages.receivers import call_of, notices_of, receiver_of, with_failures

OWED: Final = "it is a step of a payment, whose goods `cs-cluster ledger list` shows"


class Failure(Record, omit_defaults=True):
    """The `count`th failure in a row of `method` on the object `target`, for the user with this `name`.

    A call with a `count` of 0 has not run yet, but is queued. For `sender` and `position`, see `call_order`,
    which also defines `is_urgent`. `is_stalled`: it has queued behind a parked call.
    For `is_visit`, see `CallObject`. `payment` is set if a replay of the ledger waits for it.
    For `action`, see `Caller`.
    """

    method: str
    target: int
    user: int
    name: str
    error: Refusal
    count: int
    is_parked: bool
    borrowed: tuple[int, ...] = ()
    sender: int = 0
    position: int = 0
    is_visit: bool = False
    payment: OwedStep | None = None
    is_urgent: bool = False
    is_stalled: bool = False
    action: bytes = b""

    @property
    def pair(self) -> tuple[int, int]:
        """The key of its queue."""
        return self.sender, self.target

    @property
    def is_ordered(self) -> bool:
        """Whether later calls wait for it."""
        return bool(self.sender)

    @property
    def is_queued(self) -> bool:
        """Whether it only waits for an earlier call."""
        return self.is_ordered and not self.count

    def describe(self, oid: int, kind: str) -> ParkedCall:
        """Return what operators see of the work with this ID."""
        return ParkedCall(
            call=format_oid(oid),
            object=format_oid(self.target) if self.target else "",
            then="",
            user=self.name,
            incident=self.error.incident or "",
            reason=self.error.reason if self.payment is None else f"{self.error.reason} ({OWED})",
            job="",
            job_id="",
            kind=kind if self.payment is None else "payment",
            method=self.method,
            borrows=False,
            object_name="",
        )


class Work(Struct, eq=False):
    """Work that the executor can repeat. Each `key` waits only once; for parked work, it is an object ID."""

    KIND: ClassVar[str] = "call"
    """What operators see."""
    key: Any

    @property
    def failures(self) -> int:
        """How many attempts in a row have failed."""
        return 0

    @property
    def size(self) -> int:
        """The bytes that it keeps stored."""
        return 0

    @property
    def owner(self) -> int:
        """The object for which its size counts instead of a user, or 0. Such work is always kept."""
        return 0

    @property
    def is_awaited(self) -> bool:
        """Whether a caller receives its refusal, although its failures are parked."""
        return False

    @property
    def sensitive(self) -> tuple[str, ...]:
        """The names of the arguments that must not be listed with its refusal."""
        return ()

    def parked_for_s(self, now: float) -> float:
        """Return after how long it is tried again although it is parked."""
        return inf

    def plain_arguments(self) -> Fields:
        """Return the arguments that may stay stored after it is discarded."""
        return {}

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        """Pass the work to the executor again. Unless it waits as an `operation`, it must define this."""
        raise AssertionError(f"{type(self).__name__} waits as an operation")

    def operation(self) -> Operation | None:
        """Return the form in which it waits while it is blocked, or None to wait in memory."""
        return None

    def restarted(self, call: Call) -> Call:
        """Amend the call with which the handler starts again as a transaction."""
        return call

    def store(self, failure: Failure) -> None:
        """Store what the next primary needs to repeat the work, and tell those who await it."""

    def abandon(self, error: Refusal) -> None:
        """Delete the work, and pass the error to those who await it."""

    def needs_operator(self, failure: Failure) -> bool:
        """Whether it is too risky to repeat the parked work after each deployment."""
        may_crash = failure.error.error == "quarantined" and failure.error.code != CRASHING_HANDLER
        return may_crash or failure.payment is not None

    def describe(self, row: ParkedCall) -> ParkedCall:
        """Add its own details to its row in the list of parked calls."""
        return row


class Repeat(Work):
    """Calls `function(*arguments)`. For policies that never retry a failure."""

    key: Hashable
    function: Callable[..., object]
    arguments: tuple[Any, ...] = ()

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        """See `Work`."""
        self.function(*self.arguments)


class Waiter(StoredRecord):
    """A packed operation that waits for the object `body`, in its partition.

    With 0, it is postponed or has had a `failure`.
    `timers_of` is the object for whose timers it is postponed, or 0.
    """

    KIND: ClassVar[str] = "cs.waiting"
    body: int
    operation: bytes
    failure: Failure | None = None
    timers_of: int = 0


class Waiters:
    """Stores operations, and executes them later."""

    def __init__(self, objects: SystemObjects, router: CallRouter) -> None:
        self.objects = objects
        self._router = router

    def add(self, partition: int, operation: Operation, body: int = 0, *, timers_of: int = 0) -> int:
        """Store an operation, and return the ID of its record."""
        record = self.objects.allocate(partition)
        self.objects.put(record, Waiter(body, pack_record(operation), timers_of=timers_of))
        return record

    def resume(self, record: int, guard: CrashGuard, failures: int = 0) -> None:
        """Execute a stored operation."""
        operation = self._take(record, failures)
        self._router.execute(
            operation, guarded(guard, key_of("waiter", format_oid(record)), operation.called)
        )

    def resend(self, record: int, failures: int = 0) -> None:
        """Send a stored operation to its receiver again."""
        operation = self._take(record, failures)
        self._router.send(receiver_of(operation) or record, operation)

    def abandon(self, record: int, error: Refusal) -> None:
        """Delete a stored operation, and tell those who await it."""
        for notice in notices_of(self._take(record), error):
            self._router.send(receiver_of(notice) or record, notice)

    def read(self, record: int) -> Operation:
        """Return a stored operation."""
        waiter = self.objects.get(record, Waiter)
        assert waiter is not None
        return read_operation(waiter.operation)

    def _take(self, record: int, failures: int = 0) -> Operation:
        operation = self.read(record)
        self.objects.delete(record, Waiter.KIND)
        return with_failures(operation, failures) if failures else operation


class StoredOperation(Work):
    """The operation in the record `key`. It is `packed` only until it has been stored."""

    waiters: Waiters
    length: int = 0
    packed: bytes = b""

    @property
    def size(self) -> int:
        """See `Work`."""
        return self.length

    def plain_arguments(self) -> Fields:
        """See `Work`."""
        call = call_of(read_operation(self.packed) if self.packed else self.waiters.read(self.key))
        return {} if call is None else call.plain_arguments

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        """See `Work`."""
        self.waiters.resume(self.key, guard, failures)

    def store(self, failure: Failure) -> None:
        """See `Work`."""
        self.waiters.objects.put(self.key, Waiter(0, self.packed, failure))
        self.packed = b""

    def abandon(self, error: Refusal) -> None:
        """See `Work`."""
        self.waiters.abandon(self.key, error)
