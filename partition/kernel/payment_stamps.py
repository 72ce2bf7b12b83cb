"""Lets an undo notice a payment that has arrived after its planner's last look at the history.

The object's fields cannot show that: a cheater who spends 500 gold and buys 500 has the same balance. Each
step of a payment therefore gives the objects that it changes a new random *stamp*. The planner reads the
stamps from the same snapshot as the history, and the undo compares each one while it takes the object's loan.

Stamps are written only if a history is kept. They move with an entity, and are deleted with their object.
"""

from __future__ import annotations

from typing import ClassVar

from partition.kernel.handlers.effects import Outcome
from partition.kernel.outcomes import Outcomes
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.objects.record_ids import record_id


class PaymentStamp(StoredRecord):
    """The stamp of one object. An object without this record has the stamp 0."""

    KIND: ClassVar[str] = "cs.paid"

    stamp: int


def stamp_id(body: int) -> int:
    """Return the ID of the `PaymentStamp` of the object that is stored as `body`."""
    return record_id(PaymentStamp.KIND, body, body)


class PaymentStamps:
    """The stamps of a group's objects."""

    def __init__(self, objects: SystemObjects, outcomes: Outcomes) -> None:
        self._objects = objects
        self._dispatcher = outcomes.dispatcher
        outcomes.payment_stored.connect(self._renew)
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

    def _renew(self, outcome: Outcome) -> None:
        dispatcher = self._dispatcher
        if dispatcher.causes is None:
            return
        for image in outcome.images:
            kind = dispatcher.plugins.kinds.of_image(image)
            if image.data is not None and kind is not None and kind.undo != "skip":
                self.put(image.oid, 1 + dispatcher.random.getrandbits(52))
