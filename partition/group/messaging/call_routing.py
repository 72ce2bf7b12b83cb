"""Sends operations to the group of an object: within the group directly, to other groups as parcels.

Both happen exactly once: an operation within the group is in the log entry of its cause, and parcels are
numbered by the outbox. To limit the size of a turn, further operations within the group also become parcels,
from the group to itself, after HOPS_PER_TURN of them or when the turn is large.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from connserver.errors import ClientError
from connserver.protocol.ids import Groups
from connserver.protocol.records import pack_record
from partition.group.faults.crash_guard import CrashGuard
from partition.group.messaging.operations import Operation, read_operation
from partition.group.messaging.outbox import Outbox
from partition.group.turn import TURN_BYTES, TurnBuilder

MAX_HOPS_PER_TURN = 1_024

Op = TypeVar("Op", bound=Operation)


class CallRouter:
    """Sends operations to the group of an object, where the handler for their class carries them out."""

    def __init__(self, group: int, groups: Groups, outbox: Outbox, turn: TurnBuilder) -> None:
        self._group = group
        self.groups = groups
        self._outbox = outbox
        self._turn = turn
        self._handlers: dict[type[Operation], Callable[[Any], None]] = {}
        self._local: deque[Operation] = deque()
        self._hops = 0
        self.without_hooks = False
        """Whether what runs now has crashed workers with the hooks of rooms, so they are left out."""
        self.quarantined: ClientError | None = None
        """The error to return instead of running the callback of the present operation."""

    def handle(self, operation: type[Op], handler: Callable[[Op], None]) -> None:
        """Register the handler for a class of operations."""
        assert operation not in self._handlers, operation
        self._handlers[operation] = handler

    def is_local(self, oid: int) -> bool:
        """Whether an object belongs to this group."""
        return self.groups.of(oid) == self._group

    def send(self, oid: int, operation: Operation) -> None:
        """Send an operation to the group of this object, exactly once."""
        target = self.groups.of(oid)
        if target == self._group and self._hops < MAX_HOPS_PER_TURN and self._outbox.all_received(target):
            self._hops += 1
            self._local.append(operation)
            return
        if target == self._group:
            # What was sent before and has not run yet becomes parcels, too, to keep the order.
            while self._local:
                self._outbox.send(target, pack_record(self._local.popleft()))
        self._outbox.send(target, pack_record(operation))

    def send_first(self, oid: int, operation: Operation) -> None:
        """The same, but carry it out now if the object is in this group, before what was sent earlier."""
        if self.is_local(oid):
            self._handlers[type(operation)](operation)
        else:
            self.send(oid, operation)

    def send_volatile(self, oid: int, operation: Operation) -> None:
        """Send an operation that may be lost; it may overtake others."""
        target = self.groups.of(oid)
        if target == self._group:
            self._handlers[type(operation)](operation)
        else:
            self._turn.outbox_message(target, 0, pack_record(operation))

    def receive(self, source: int, number: int, body: bytes, quarantined: ClientError | None = None) -> None:
        """Carry out a parcel; a repeated or too early one is ignored.

        `quarantined`: the error to return instead of running a plugin's callback.
        """
        if number and not self._outbox.accept(source, number):
            return
        operation = read_operation(body)
        self.quarantined, self.without_hooks = quarantined, quarantined is not None
        self._handlers[type(operation)](operation)
        self.quarantined = None
        self.deliver_local()
        self.without_hooks = False

    def run_timed(self, guard: CrashGuard, key: int, what: str, action: Callable[[], None]) -> None:
        """Do timed work, and all that follows from it in this group, under one key of the crash guard.

        The work is always done, but without the hooks of rooms if it has crashed workers with them.
        """
        self.without_hooks = not guard.allows(key, what, "", "")
        guard.enter(key)
        action()
        self.deliver_local()
        self.without_hooks = False
        guard.enter(0)

    def deliver_local(self) -> None:
        """Carry out the operations that were sent within the group, and those that they send, in order."""
        while self._local:
            operation = self._local.popleft()
            if self._turn.size > TURN_BYTES:
                self._outbox.send(self._group, pack_record(operation))
            else:
                self._handlers[type(operation)](operation)

    def new_turn(self) -> None:
        """Reset the count of operations within the group."""
        assert not self._local
        self._hops = 0
