"""Routes operations to the group that owns an object: directly if it is local, otherwise through the outbox.

Both paths are exactly-once. A local operation is in the same log entry as its cause, and the outbox numbers
its messages. To bound the size of a turn, local operations also go through the outbox after MAX_HOPS_PER_TURN
of them, or once the turn is large.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from connserver.errors import ClientError
from connserver.protocol.ids import Groups
from connserver.protocol.records import pack_record
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.outbox import Outbox
from partition.kernel.turn import TURN_BYTES, TurnBuilder
from partition.messages.decoding import read_operation
from partition.messages.operations import Operation

MAX_HOPS_PER_TURN = 1_024


class CallRouter:
    """Sends operations to an object's group, and runs the handlers of the operations that arrive."""

    def __init__(self, group: int, groups: Groups, outbox: Outbox, turn: TurnBuilder) -> None:
        self._group = group
        self.groups = groups
        self._outbox = outbox
        self._turn = turn
        self._handlers: dict[type[Operation], Callable[[Any], None]] = {}
        self._unobserved = self._handlers
        self._local: deque[Operation] = deque()
        self._hops = 0
        self.without_hooks = False
        """Whether to skip room hooks, because the current work has crashed workers when it ran them."""
        self.quarantined: ClientError | None = None
        """The error to return instead of running the current operation's callback."""

    def handle[Op: Operation](self, operation: type[Op], handler: Callable[[Op], None]) -> None:
        """Register the handler for a class of operations."""
        assert operation not in self._handlers, operation
        self._handlers[operation] = handler

    def observe(self, observer: Callable[[Operation], None] | None) -> None:
        """Show each operation to `observer` before it runs. None ends that, and its cost."""
        handlers = self._handlers = self._unobserved
        if observer is not None:

            def run(operation: Operation) -> None:
                observer(operation)
                handlers[type(operation)](operation)

            self._handlers = dict.fromkeys(handlers, run)

    def is_local(self, oid: int) -> bool:
        """Whether an object belongs to this group."""
        return self.groups.of(oid) == self._group

    def has_outage(self) -> bool:
        """Whether another group seems to be down."""
        others = (number for number in range(len(self.groups)) if number != self._group)
        return any(map(self._outbox.is_unreachable, others))

    def send(self, oid: int, operation: Operation) -> None:
        """Send an operation to the group of this object, exactly once."""
        target = self.groups.of(oid)
        # A local operation must not overtake this group's own messages that are still in the outbox.
        if target == self._group and self._hops < MAX_HOPS_PER_TURN and self._outbox.all_received(target):
            self._hops += 1
            self._local.append(operation)
            return
        self.send_later(oid, operation)

    def send_later(self, oid: int, operation: Operation) -> None:
        """Like `send`, but a local operation also goes through the outbox, and runs in a later turn."""
        target = self.groups.of(oid)
        if target == self._group:
            self._move_local_to_outbox()  # first, to preserve the order
        self._outbox.send(target, pack_record(operation))

    def _move_local_to_outbox(self) -> None:
        while self._local:
            self._outbox.send(self._group, pack_record(self._local.popleft()))

    def send_after_commit(self, oid: int, operation: Operation) -> None:
        """Like `send_later`, but local operations neither wait for this one nor join it in the outbox."""
        self._outbox.send(self.groups.of(oid), pack_record(operation), may_be_overtaken=True)

    def send_first(self, oid: int, operation: Operation) -> None:
        """Like `send`, but run a local operation immediately, ahead of those already queued."""
        if self.is_local(oid):
            self._handlers[type(operation)](operation)
        else:
            self.send(oid, operation)

    def send_volatile(self, oid: int, operation: Operation) -> None:
        """Send an operation that may be lost, and that may overtake others."""
        target = self.groups.of(oid)
        if target == self._group:
            self._handlers[type(operation)](operation)
        else:
            self._turn.outbox_message(target, 0, pack_record(operation))

    def receive(self, source: int, number: int, body: bytes, quarantined: ClientError | None = None) -> None:
        """Execute an outbox message, ignoring duplicates and messages that are out of order.

        If `quarantined` is set, that error is returned instead of running a plugin's callback.
        """
        if number:  # a volatile message has none
            is_next = self._outbox.accept(source, number)
            if not is_next:
                return
        self.without_hooks = quarantined is not None
        self.execute(read_operation(body), quarantined)
        self.deliver_local()
        self.without_hooks = False

    def execute(self, operation: Operation, quarantined: ClientError | None) -> None:
        """Run the handler of one operation now. For `quarantined`, see `receive`."""
        outer, self.quarantined = self.quarantined, quarantined
        self._handlers[type(operation)](operation)
        self.quarantined = outer

    def run_timed(self, guard: CrashGuard, key: int, what: str, action: Callable[[], None]) -> None:
        """Run timed work and all its local consequences under one crash guard key.

        The work always runs, but without room hooks if it has crashed workers with them.
        """
        self.without_hooks = not guard.allows(key, what, "", "")
        guard.enter(key)
        action()
        self.deliver_local()
        self.without_hooks = False
        guard.enter(0)

    def deliver_local(self) -> None:
        """Execute the queued local operations in order, including those that they send in turn."""
        while self._local:
            operation = self._local.popleft()
            if self._turn.size > TURN_BYTES:
                self._outbox.send(self._group, pack_record(operation))
            else:
                self._handlers[type(operation)](operation)

    def deliver_early(self, classes: frozenset[type[Operation]], is_urgent: Callable[[Any], bool]) -> bool:
        """Execute the urgent local operations of these classes now, in order. They must run no plugin code.

        Returns False if such operations may remain, because they have to go through the outbox.
        """
        if not self._outbox.all_received(self._group):
            return False
        if classes.isdisjoint(map(type, self._local)):
            return True  # a fast path, because a handler that removes a crowd comes here for each member
        urgent = [each for each in self._local if type(each) in classes and is_urgent(each)]
        for operation in urgent:
            if self._turn.size > TURN_BYTES or not self._outbox.all_received(self._group):
                return False
            self._local.remove(operation)
            self._handlers[type(operation)](operation)
        return True

    def new_turn(self) -> None:
        """Reset the count of local operations, and store the queued ones in the turn that ends."""
        # Work outside any event, such as extending deadlines after a failover, delivers nothing itself.
        if self._local:
            self._move_local_to_outbox()
        self._hops = 0
