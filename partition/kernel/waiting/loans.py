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
from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from typing import ClassVar, Final, TypeAlias

from msgspec import Struct, field

from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import partition_of
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import replace
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord
from partition.kernel.waiting.work import Waiter, Waiters
from partition.messages.decoding import read_operation
from partition.messages.operations import Borrow, Loan, Operation, Ticket, Unconverted
from partition.objects.schema.conversion import Conversion
from partition.objects.store import Store

MIN_EVICTION_INTERVAL_S: Final = 0.1

_pack = reusable_packer()

Retry: TypeAlias = Callable[[CrashGuard], object]
"""Work that waits in memory, because something repeats it after a failover, or because it may be lost."""


class StoredLoan(StoredRecord):
    """The loan of the object that is stored as `body`, in its partition."""

    KIND: ClassVar[str] = "cs.loan"

    body: int
    loan: Loan


class Lock(Struct):
    """An object that is lent or has waiters. `loan` is its latest loan, which has ended if `record` is 0.

    The waiters, in the order of their priority, are plain `operations`, `retries`, the `holders` of other
    loans, and the remaining `borrowers` by user. Apart from `retries`, each is the ID of a stored `Waiter`.
    """

    loan: Loan | None = None
    record: int = 0
    """The ID of the `StoredLoan`."""
    since: float = 0.0
    """The world time at which the latest loan began or was loaded."""
    operations: deque[int] = field(default_factory=deque)
    retries: dict[Hashable, Retry] = field(default_factory=dict)
    holders: deque[int] = field(default_factory=deque)
    borrowers: dict[int, deque[int]] = field(default_factory=dict)
    has_requests: bool = False
    """Whether a waiter may be a request, for `Loans.evict_requests`."""

    @property
    def waiters(self) -> int:
        """How many wait."""
        return sum(map(len, (self.operations, self.retries, self.holders, *self.borrowers.values())))

    def next_borrower(self) -> int:
        """Remove and return the waiter whose turn it is."""
        user = next(iter(self.borrowers))
        loan = self.loan
        if loan is not None and loan.user != loan.owner and loan.owner in self.borrowers:
            user = loan.owner  # another user had the last turn
        queue = self.borrowers.pop(user)
        if len(queue) > 1:
            self.borrowers[user] = queue  # behind all other users
        return queue.popleft()


class Loans:
    """A group's lock table. Waiters resume as timed work, so that they have time slices and crash guards."""

    def __init__(self, waiters: Waiters, store: Store) -> None:
        self.locks: dict[int, Lock] = {}
        """By the ID under which the object is stored."""
        self.bodies: dict[int, int] = {}
        """The key in `locks` for each lent object's public ID. The two can differ for an entity."""
        self.granted = 0
        """The object for which the running operation has waited, or 0."""
        self.withheld: dict[int, int] = {}
        """The objects that no further transaction can borrow, each with the record that withholds it."""
        self._waiters = waiters
        self._objects = waiters.objects
        self._lent = store.lent
        """For each object that handlers must wait for, whether a deferred handler already does."""
        self._turn = waiters.objects.turn
        self.returned: dict[int, None] = {}
        """The objects whose waiters can resume, as an ordered set."""
        self._reserved: dict[int, int] = {}
        """For each reserved object, the one for which its handlers now wait."""
        self._awaited = 0
        """The object for which the resumed work has to wait next, or 0."""
        self.ready: dict[Hashable, Retry] = {}
        """The work that waits for no object any more."""
        self.due = inf
        """The world time at which `evict_requests` is needed."""

    def load(self) -> None:
        """Load the loans."""
        self._lent.clear()
        for record, stored in self._objects.all(StoredLoan):
            self._lock(stored.body, stored.loan, record)

    def restore(self, record: int, waiter: Waiter) -> None:
        """Queue an operation that the former primary has stored."""
        self._enqueue(waiter.body, record, read_operation(waiter.operation))

    # --- loans ---

    def begin(self, body: int, loan: Loan) -> None:
        """Store a loan."""
        record = self._objects.allocate(partition_of(body))
        self._objects.put(record, StoredLoan(body, loan))
        lock = self._lock(body, loan, record)
        while lock.holders:  # they may be younger than the new borrower
            self._waiters.resend(lock.holders.popleft())

    def _lock(self, body: int, loan: Loan, record: int) -> Lock:
        lock = self.locks.get(body)
        if lock is None:
            lock = self.locks[body] = Lock()
        lock.loan = loan
        lock.record = record
        lock.since = self._turn.world_time
        self.bodies[loan.oid] = body
        self._lent[body] = False
        self.returned.pop(body, None)
        return lock

    def loan_of(self, body: int) -> Loan | None:
        """Return an object's loan, if it is lent."""
        lock = self.locks.get(body)
        return lock.loan if lock is not None and lock.record else None

    def defer_conversion(self, body: int, conversion: Conversion) -> bool:
        """Return whether an object is lent. If so, its loan keeps what a reload would store in it."""
        loan = self.loan_of(body)
        if loan is None:
            return False
        if loan.unconverted is None:  # after two reloads, it keeps the values from before the first
            former = conversion.former
            removed = sorted(former.values.keys() - conversion.values.keys())
            unconverted = Unconverted(_pack(dict(former.values)), former.schema, removed)
            lock = self.locks[body]
            lock.loan = replace(loan, unconverted=unconverted)
            self._objects.put(lock.record, StoredLoan(body, lock.loan))
        return True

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
        loan = self.loan_of(body)
        waiting = replace(lock)  # a copy that keeps the waiters
        lock.operations = deque()
        lock.retries = {}
        lock.holders = deque()
        lock.borrowers = {}
        if loan is not None:
            self.end(body)
        else:
            self._update(body, lock)
        send(loan)
        self.ready |= waiting.retries
        for queue in (waiting.operations, waiting.holders, *waiting.borrowers.values()):
            for record in queue:
                self._waiters.resend(record)

    def ticket_of(self, body: int) -> Ticket:
        """Return the ticket of an object's latest borrower."""
        loan = self.locks[body].loan
        return loan.ticket if loan is not None else (inf, 0)

    def is_stalled(self, body: int) -> bool:
        """Whether an object has been lent for so long that clients should not wait for it."""
        lock = self.locks.get(body)
        if lock is None or not lock.record:
            return False
        return self._turn.world_time - lock.since > STALLED_LOAN_S

    # --- waiting ---

    def queued(self, body: int) -> int:
        """Return how many operations wait for an object."""
        return len(self.locks[body].operations) if body in self.locks else 0

    def wait(self, body: int, operation: Operation) -> None:
        """Store an operation until an object has returned."""
        self._enqueue(body, self._waiters.add(partition_of(body), operation, body), operation)

    def _enqueue(self, body: int, record: int, operation: Operation) -> None:
        lock = self.locks.setdefault(body, Lock())
        if operation.is_request:
            lock.has_requests = True
            self.due = min(self.due, lock.since + STALLED_LOAN_S)
        if not isinstance(operation, Borrow):
            lock.operations.append(record)
            self._awaited = body
            if operation.is_deferred:
                self._lent[body] = True
        elif operation.copies:
            lock.holders.append(record)
        else:
            lock.borrowers.setdefault(operation.call.caller.user, deque()).append(record)
        self._update(body, lock)

    def retry(self, body: int, key: Hashable, work: Retry) -> None:
        """Call `work` once an object has returned, or soon if it is not lent. Each key waits only once."""
        lock = self.locks.get(body)
        if lock is None:
            self.ready[key] = work
        else:
            lock.retries[key] = work
        if body in self._lent:
            self._awaited = body

    # --- resuming ---

    def evict_requests(self) -> None:
        """Resume the requests that wait for stalled loans, so that they get the answer of a new request."""
        due = inf
        for body, lock in self.locks.items():
            if lock.has_requests and self.is_stalled(body):
                lock.operations = self._evict(lock.operations)
                lock.holders = self._evict(lock.holders)
                remaining = {user: self._evict(queue) for user, queue in lock.borrowers.items()}
                lock.borrowers = {user: queue for user, queue in remaining.items() if queue}
                lock.has_requests = False
            elif lock.has_requests:
                due = min(due, lock.since + STALLED_LOAN_S)
        self.due = max(due, self._turn.world_time + MIN_EVICTION_INTERVAL_S)

    def _evict(self, queue: deque[int]) -> deque[int]:
        rest = deque[int]()
        for record in queue:
            if self._waiters.read(record).is_request:
                self.ready[Waiter, record] = partial(self._waiters.resume, record)
            else:
                rest.append(record)
        return rest

    def resume_next(self, guard: CrashGuard) -> None:
        """Resume one waiter. There is one if anything is `ready` or `returned`."""
        if self.ready:
            retry = self.ready.pop(next(iter(self.ready)))
            retry(guard)
        else:
            self._resume_at(next(iter(self.returned)), guard)

    def _resume_at(self, body: int, guard: CrashGuard) -> None:
        lock = self.locks[body]
        has_deferred = self._lent.pop(body, False)
        self._awaited = 0
        if lock.operations:
            self._resume(lock.operations.popleft(), body, guard)
        elif lock.retries:
            retry = lock.retries.pop(next(iter(lock.retries)))
            retry(guard)
        elif lock.holders:
            self._resume(lock.holders.popleft(), body, guard)
        else:
            self._resume(lock.next_borrower(), body, guard)
        if self.locks.get(body) is lock:  # unless the entity has left
            if lock.operations:
                self._lent[body] = has_deferred
            has_met_another_loan = self._awaited not in (0, body)
            if has_met_another_loan and partition_of(self._awaited) == partition_of(body):
                # It stays first, or two returned objects would pass their waiters back and forth forever.
                self._reserve(body, self._awaited)
            else:
                self.returned.pop(body, None)
            self._update(body, lock)
        self.end_reservations()

    def _reserve(self, body: int, awaited: int) -> None:
        """Reserve an object, and those that were reserved for it, while handlers wait for `awaited`."""
        earlier = [each for each, other in self._reserved.items() if other == body]
        self._reserved |= dict.fromkeys([*earlier, body], awaited)

    def end_reservations(self) -> None:
        """Free the reserved objects whose handlers no longer wait, or wait for a stalled loan."""
        for body, awaited in list(self._reserved.items()):
            lock = self.locks.get(awaited)
            has_waiting_handlers = lock is not None and (lock.operations or lock.retries)
            if not has_waiting_handlers or self.is_stalled(awaited):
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
        can_lend = lock.borrowers and not is_reserved
        if lock.operations or lock.retries or lock.holders or can_lend:
            self.returned[body] = None
            return
        self.returned.pop(body, None)
        if not is_reserved:
            del self.locks[body]

    def _resume(self, record: int, body: int, guard: CrashGuard) -> None:
        self.granted = body
        self._waiters.resume(record, guard)
        self.granted = 0

    def check_invariants(self) -> None:
        """Assert that every lock has a stored loan, scheduled waiters or a reservation."""
        assert self._lent.keys() == {
            body for body, lock in self.locks.items() if lock.record or lock.operations
        }
        for body, lock in self.locks.items():
            if lock.record:
                assert lock.record in self._objects
            else:
                assert body in self.returned or body in self._reserved
