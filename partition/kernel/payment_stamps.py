"""Lets an undo notice a payment that the history does not show.

A payment that only confirms a value, such as `vip = True`, has no row in the history. Another one can arrive
after the planner's last look, and a cheater who spends 500 gold and buys 500 has the same balance. Each step
of a payment therefore gives the objects that it runs on a new *stamp*: the time, and a random part. The
planner reads the stamps with the history, and the undo compares each one while it takes the object's loan.

Stamps are written only if a history is kept. They move with an entity, and are deleted with their object.
"""

from __future__ import annotations

from math import ceil
from typing import ClassVar, Final

from partition.kernel.outcomes import Outcomes
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.objects.record_ids import record_id

RANDOM_BITS: Final = 20


class PaymentStamp(StoredRecord):
    """The stamp of one object. An object without this record has the stamp 0."""

    KIND: ClassVar[str] = "cs.paid"

    stamp: int


def stamp_id(body: int) -> int:
    """Return the ID of the `PaymentStamp` of the object that is stored as `body`."""
    return record_id(PaymentStamp.KIND, body, body)


def stamp_time(stamp: int) -> float:
    """Return the Unix time of a stamp, rounded up. A stored one that is entirely random lies in 1970."""
    return (stamp >> RANDOM_BITS) / 1000


class PaymentStamps:
    """The stamps of a group's objects."""

    def __init__(self, objects: SystemObjects, outcomes: Outcomes) -> None:
        self._objects = objects
        self._dispatcher = outcomes.dispatcher
        self._outcomes = outcomes
        outcomes.object_paid.connect(self._renew)
        outcomes.deleted.connect(self.remove)

    def of(self, body: int) -> int:
        """Return an object's stamp."""
        record = self._objects.get(stamp_id(body), PaymentStamp)
        return 0 if record is None else record.stamp

    def put(self, body: int, stamp: int) -> None:
        """Store an object's stamp, unless it is 0."""
        if stamp:
            self._objects.put(stamp_id(body), PaymentStamp(stamp))

    def remove(self, body: int) -> None:
        """Delete an object's stamp, if it has one."""
        if (oid := stamp_id(body)) in self._objects:
            self._objects.delete(oid, PaymentStamp.KIND)

    def _renew(self, body: int) -> None:
        dispatcher = self._dispatcher
        if dispatcher.causes is None or (image := dispatcher.store.image(body)) is None:
            return
        kind = dispatcher.plugins.kinds.of_image(image)
        if kind is not None and kind.undo != "skip":
            milliseconds = ceil(self._outcomes.now * 1000)
            self.put(body, milliseconds << RANDOM_BITS | dispatcher.random.getrandbits(RANDOM_BITS))
