"""Lets built-in parts read what they store beside a borrowed user, such as the products that the user owns.

Those objects stay in the user's partition. A *reading* is the result of a part's read-only internal method,
which runs there when the user is borrowed, and travels with the copy.

Nothing declares which readings a handler needs, and taking all of them would slow down every transaction. A
handler that lacks one is therefore rolled back with `MustRead`, and its transaction starts over with that
name. The groups on its way remember the name, so the method's later transactions need no second attempt.
"""

from __future__ import annotations

from connserver.protocol.ids import named_id
from connserver.protocol.model import Message
from partition.features.core import Core
from partition.kernel.handlers import policies
from partition.kernel.handlers.borrowing import Borrowed
from partition.kernel.handlers.invocation import Invocation
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import Borrow
from partition.objects.schema.kinds import USER
from partition.objects.tracking.copies import Copy


class Readings:
    """Takes the readings of this group's users."""

    def __init__(self, core: Core) -> None:
        self._dispatcher = core.dispatcher
        self._executor = core.executor
        self.needed: dict[str, tuple[str, ...]] = {}
        """By the name of a call, the readings of its last transaction that had any."""

    def take(self, borrow: Borrow, oid: int) -> dict[str, Message]:
        """Return the readings of an object here. One that fails, or that this version lacks, is left out."""
        self.needed[borrow.call.method] = borrow.readings
        readings: dict[str, Message] = {}
        live = self._dispatcher.store.live(oid)
        if oid == borrow.call.target or live is None or oid != named_id(USER, live.named):
            return readings
        for name in borrow.readings:
            if method := self._dispatcher.plugins.internals.get(name):
                outcome = self._executor.execute_now(Invocation(policies.SHOW, method, oid, SYSTEM_CALLER))
                if outcome.error is None and isinstance(outcome.result, dict):
                    readings[name] = outcome.result
        return readings

    def collect(self, borrow: Borrow, borrowed: Borrowed) -> dict[int, dict[str, Message]]:
        """Return the readings of all objects of a transaction whose handler is about to run."""
        self.needed[borrow.call.method] = borrow.readings
        return {
            oid: source.readings if isinstance(source, Copy) else self.take(borrow, source)
            for oid, source in borrowed.items()
        }
