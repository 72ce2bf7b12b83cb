"""The loans of a group, and the work that waits for them.

When a loan ends, everything that needs the object only for a moment runs before it is lent again. Borrowers
then take turns by user, and the object's owner gets every second turn. A flood of transactions that name one
player therefore delays each of that player's calls by about one loan.

A handler can use several objects of its partition. If it resumes and meets another lent one, the first is
*reserved*: transactions without loans must wait for it too, or the two might never be here together.

Invariant: an object is in `Store.lent` from the start of its loan until the operations that waited have run,
so that later ones cannot overtake them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Hashable
from math import inf
from typing import ClassVar, Final, TypeAlias

from msgspec import Struct, field

from connserver.errors import ClientError
from connserver.limits import DEFERRED_HANDLERS, STALLED_LOAN_S
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Message
from connserver.protocol.records import pack_record, replace
from partition.callbacks.dispatch import Dispatcher
from partition.callbacks.effects import Caller
from partition.callbacks.plugin_table import Method
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.messages.decoding import read_operation
from partition.messages.operations import Borrow, CallObject, Loan, Operation, Ticket
from partition.messages.receivers import receiver_of
from partition.messages.world_operations import CallEntity

POSTPONED_S: Final = 0.5

Retry: TypeAlias = Callable[[CrashGuard], object]
"""Work that waits in memory, because something repeats it after a failover, or because it may be lost."""


class StoredLoan(StoredRecord):
    """The loan of the object that is stored as `body`, in its partition."""

    KIND: ClassVar[str] = "cs.loan"

    body: int
    loan: Loan


class Waiter(StoredRecord):
    """A packed operation that waits for the object `body`, in its partition. With 0, it is postponed."""

    KIND: ClassVar[str] = "cs.waiting"

    body: int
    operation: bytes


class RequestMustWait(Exception):
    """A login or an HTTP request, which has had no effect yet, needs a lent object; see `waiting_logins`."""

    def __init__(self, body: int) -> None:
        super().__init__(body)
        self.body = body


class Postponed(Struct, frozen=True):
    """The `Waiter` of a call of `method` that began at `since`, and cannot use the object `obstacle` yet."""

    due: float
    record: int
    method: str = ""
    since: float = 0.0
    obstacle: int = 0


class Lock(Struct):
    """An object that is lent or has waiters. `loan` is its latest loan, which has ended if `record` is 0.

    The waiters, in the order of their priority, are plain `operations`, `retries`, the `holders` of other
    loans, and the remaining `borrowers` by user.
    """

    loan: Loan | None = None
    record: int = 0
    since: float = 0.0
    operations: deque[int] = field(default_factory=deque)
    retries: dict[Hashable, Retry] = field(default_factory=dict)
    holders: deque[int] = field(default_factory=deque)
    borrowers: dict[int, deque[int]] = field(default_factory=dict)

    @property
    def waiters(self) -> int:
        """How many wait."""
        return sum(map(len, (self.operations, self.retries, self.holders, *self.borrowers.values())))

    def next_borrower(self) -> int:
        """Remove and return the waiter whose turn it is."""
        user, loan = next(iter(self.borrowers)), self.loan
        if loan is not None and loan.user != loan.owner and loan.owner in self.borrowers:
            user = loan.owner
        queue = self.borrowers.pop(user)
        if len(queue) > 1:
            self.borrowers[user] = queue
        return queue.popleft()


class Loans:
    """A group's lock table. Waiters resume as timed work, so that they have time slices and crash guards."""

    def __init__(
        self, objects: SystemObjects, router: CallRouter, dispatcher: Dispatcher, turn: TurnBuilder
    ) -> None:
        self.locks: dict[int, Lock] = {}
        """By the ID under which the object is stored."""
        self.bodies: dict[int, int] = {}
        """That ID for each lent object."""
        self.granted = 0
        """The object for which the running operation has waited, or 0."""
        self.withheld: Container[int] = ()
        """The users who are being erased, and whom no further transaction can borrow."""
        self._objects = objects
        self._router = router
        self._dispatcher = dispatcher
        self._lent = dispatcher.store.lent
        self._turn = turn
        self._returned: dict[int, None] = {}
        """The objects whose waiters can resume."""
        self._reserved: dict[int, int] = {}
        """For each reserved object, the one for which its handlers now wait."""
        self._awaited = 0
        """The object for which the resumed work has to wait next, or 0."""
        self._ready: dict[Hashable, Retry] = {}
        self.postponed: deque[Postponed] = deque()

    def load(self) -> None:
        """Load the loans and waiters. IDs ascend within a partition, so waiters keep their order."""
        self._lent.clear()
        for record, stored in self._objects.all(StoredLoan):
            self._lock(stored.body, stored.loan, record)
        for record, waiter in self._objects.all(Waiter):
            if waiter.body:
                self._enqueue(waiter.body, record, read_operation(waiter.operation))
            else:
                self.postponed.append(Postponed(0.0, record))

    # --- loans ---

    def begin(self, body: int, loan: Loan) -> None:
        """Store a loan."""
        record = self._objects.allocate(partition_of(body))
        self._objects.put(record, StoredLoan(body, loan))
        lock = self._lock(body, loan, record)
        while lock.holders:  # they may be younger than the new borrower
            self._resend(lock.holders.popleft())

    def _lock(self, body: int, loan: Loan, record: int) -> Lock:
        lock = self.locks.get(body) or self.locks.setdefault(body, Lock())
        lock.loan, lock.record, lock.since = loan, record, self._turn.world_time
        self.bodies[loan.oid], self._lent[body] = body, False
        self._returned.pop(body, None)
        return lock

    def loan_of(self, body: int) -> Loan | None:
        """Return an object's loan, if it is lent."""
        lock = self.locks.get(body)
        return lock.loan if lock is not None and lock.record else None

    def amend(self, body: int, loan: Loan) -> None:
        """Replace the record of a loan."""
        lock = self.locks[body]
        lock.loan = loan
        self._objects.put(lock.record, StoredLoan(body, loan))

    def end(self, body: int) -> None:
        """Delete a loan, and let the waiters resume."""
        lock = self.locks[body]
        assert lock.loan is not None
        self._objects.delete(lock.record, StoredLoan.KIND)
        del self.bodies[lock.loan.oid]
        lock.record = 0
        self._update(body, lock)

    def hand_over(self, body: int, send: Callable[[Loan | None], None]) -> None:
        """Call `send` with the loan of an entity that is leaving, and send its waiters after it."""
        lock = self.locks.get(body)
        if lock is None:
            send(None)
            return
        self._reserved.pop(body, None)
        loan, waiting = lock.loan if lock.record else None, replace(lock)
        lock.operations, lock.retries, lock.holders, lock.borrowers = deque(), {}, deque(), {}
        if loan is not None:
            self.end(body)
        else:
            self._update(body, lock)
        send(loan)
        self._ready |= waiting.retries
        for queue in (waiting.operations, waiting.holders, *waiting.borrowers.values()):
            for record in queue:
                self._resend(record)

    def ticket_of(self, body: int) -> Ticket:
        """Return the ticket of an object's latest borrower."""
        loan = self.locks[body].loan
        return loan.ticket if loan is not None else (inf, 0)

    def is_stalled(self, body: int) -> bool:
        """Whether an object has been lent for so long that clients should not wait for it."""
        lock = self.locks.get(body)
        return lock is not None and bool(lock.record) and self._turn.world_time - lock.since > STALLED_LOAN_S

    # --- waiting ---

    def hold_request(self, body: int) -> None:
        """Raise RequestMustWait if an object is lent, unless its loan has stalled."""
        if body in self._lent and not self.is_stalled(body):
            raise RequestMustWait(body)

    def wait(self, body: int, operation: Operation) -> None:
        """Store an operation until an object has returned."""
        record = self._objects.allocate(partition_of(body))
        self._objects.put(record, Waiter(body, pack_record(operation)))
        self._enqueue(body, record, operation)

    def _enqueue(self, body: int, record: int, operation: Operation) -> None:
        lock = self.locks.setdefault(body, Lock())
        if not isinstance(operation, Borrow):
            lock.operations.append(record)
            self._awaited = body
            if isinstance(operation, CallEntity) and operation.call.is_quiet:
                self._lent[body] = True  # see `defer`
        elif operation.copies:
            lock.holders.append(record)
        else:
            lock.borrowers.setdefault(operation.call.caller.user, deque()).append(record)
        self._update(body, lock)

    def defer(self, body: int, method: Method, arguments: Message, caller: Caller) -> bool:
        """Run an input, message or area handler of a lent entity later. Returns False if too many wait."""
        entity = self._dispatcher.store.live(body)
        if entity is None or body not in self.locks or len(self.locks[body].operations) >= DEFERRED_HANDLERS:
            return False
        name = self._dispatcher.plugins.call_name(method)
        self.wait(body, CallEntity(CallObject(entity.oid, name, arguments, caller, 0, is_quiet=True), body))
        return True

    def retry(self, body: int, key: Hashable, work: Retry) -> None:
        """Call `work` once an object has returned, or soon if it is not lent. Each key waits only once."""
        lock = self.locks.get(body)
        (self._ready if lock is None else lock.retries)[key] = work
        if body in self._lent:
            self._awaited = body

    def postpone(self, borrow: Borrow, obstacle: int, partition: int) -> None:
        """Store a transaction that has no loans, and start it again after a while."""
        record = self._objects.allocate(partition)
        self._objects.put(record, Waiter(0, pack_record(borrow)))
        due = self._turn.now + POSTPONED_S
        self.postponed.append(Postponed(due, record, borrow.called, borrow.ticket[0], obstacle))

    # --- resuming ---

    def next_due(self) -> float:
        """Return when `run` is next needed."""
        if self._returned or self._ready:
            return 0.0
        if not self.postponed:
            return inf
        due = self.postponed[0].due
        return due if due <= self._turn.now + POSTPONED_S else 0.0  # or the clock has gone back

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Resume waiters, until the time slice ends."""
        if self._reserved:
            self._end_reservations()
        while self.next_due() <= self._turn.now and has_time_left():
            if self._ready:
                self._ready.pop(next(iter(self._ready)))(guard)
            elif self._returned:
                self._resume_next(next(iter(self._returned)), guard)
            else:
                self._resume(self.postponed.popleft().record, 0, guard)
            self._router.deliver_local()  # while the crash guard still has its key
            guard.enter(0)
            self._turn.end_if_large()

    def _resume_next(self, body: int, guard: CrashGuard) -> None:
        lock = self.locks[body]
        has_deferred, self._awaited = self._lent.pop(body, False), 0
        if lock.operations:
            self._resume(lock.operations.popleft(), body, guard)
        elif lock.retries:
            lock.retries.pop(next(iter(lock.retries)))(guard)
        else:
            self._resume(lock.holders.popleft() if lock.holders else lock.next_borrower(), body, guard)
        if self.locks.get(body) is lock:  # unless the entity has left
            if lock.operations:
                self._lent[body] = has_deferred
            if self._awaited not in (0, body) and partition_of(self._awaited) == partition_of(body):
                # It stays first, or two returned objects would pass their waiters back and forth forever.
                self._reserve(body, self._awaited)
            else:
                self._returned.pop(body, None)
            self._update(body, lock)
        self._end_reservations()

    def _reserve(self, body: int, awaited: int) -> None:
        earlier = [each for each, other in self._reserved.items() if other == body]
        self._reserved |= dict.fromkeys([*earlier, body], awaited)

    def _end_reservations(self) -> None:
        for body, awaited in list(self._reserved.items()):
            lock = self.locks.get(awaited)
            if lock is None or not (lock.operations or lock.retries) or self.is_stalled(awaited):
                del self._reserved[body]
                self._update(body, self.locks[body])

    def _update(self, body: int, lock: Lock) -> None:
        """Schedule the waiters of an object that is not lent, or forget it if there are none."""
        if lock.record:
            return
        if lock.operations:
            self._lent.setdefault(body, False)
        else:
            self._lent.pop(body, None)
        is_reserved = body in self._reserved
        if lock.operations or lock.retries or lock.holders or (lock.borrowers and not is_reserved):
            self._returned[body] = None
            return
        self._returned.pop(body, None)
        if not is_reserved:
            del self.locks[body]

    def _resume(self, record: int, body: int, guard: CrashGuard) -> None:
        operation, key, quarantined = self._take(record), key_of("waiter", format_oid(record)), None
        if not guard.allows(key, operation.called, "", ""):
            quarantined = ClientError("quarantined", f"{operation.called} has crashed the server repeatedly")
        guard.enter(key)
        self.granted = body
        self._router.execute(operation, quarantined)
        self.granted = 0

    def _resend(self, record: int) -> None:
        operation = self._take(record)
        self._router.send(receiver_of(operation) or record, operation)

    def _take(self, record: int) -> Operation:
        waiter = self._objects.get(record, Waiter)
        assert waiter is not None
        self._objects.delete(record, Waiter.KIND)
        return read_operation(waiter.operation)

    def check_invariants(self) -> None:
        """Assert that every lock has a stored loan, scheduled waiters or a reservation."""
        assert self._lent.keys() == {
            body for body, lock in self.locks.items() if lock.record or lock.operations
        }
        for body, lock in self.locks.items():
            is_known = body in self._returned or body in self._reserved
            assert lock.record in self._dispatcher.store if lock.record else is_known
