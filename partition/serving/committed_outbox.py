"""Decides which parcels can be sent to other groups: those whose number has committed.

After a group has lost its log, its next parcels can have numbers that their target has already seen. Then the
outbox renumbers them, and parcels with old numbers are not sent any more. The parcels themselves are in the
outbox. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from partition.group.messaging.outbox import Outbox

OutboxByGroup = dict[int, list[tuple[int, bytes]]]
"""Committed parcels, (number, body) by target group."""


class CommittedOutbox:
    """The committed parcels during one grant. At its beginning all parcels in the outbox have committed."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._upto: dict[int, int] = {}
        """By target group: the number of the last committed parcel."""
        for target, number, _ in outbox.unconfirmed():
            self._upto[target] = number
        self._renumbered_at: dict[int, int] = {}
        """By target group: the op of the entry that renumbers its parcels."""

    def cursor_received(self, target: int, cursor: int, head: int, *, taken_back: bool = False) -> None:
        """A group has reported the last parcel that had its effect there. `head`: the last executed op here.
        `taken_back`: see `Splitter.learn`."""
        if taken_back or self._outbox.synchronize(target, cursor):
            # the old numbers must not be sent any more, and the new ones not before they have committed
            self._renumbered_at[target] = head + 1
            self._upto[target] = cursor

    def release(
        self, outbox_messages: Iterable[tuple[int, int, bytes]], op: int, released: OutboxByGroup
    ) -> None:
        """The entry `op` has committed: add its parcels (target, number, body) to those to be sent."""
        for target, number, body in outbox_messages:
            if number and op < self._renumbered_at.get(target, 0):
                continue
            self._upto[target] = max(number, self._upto.get(target, 0))
            released.setdefault(target, []).append((number, body))

    def unconfirmed(self, target: int) -> list[tuple[int, bytes]]:
        """The committed parcels to a group that it has not confirmed: (number, body)."""
        upto = self._upto.get(target, 0)
        outbox_messages = self._outbox.unconfirmed()
        return [
            (number, body) for group, number, body in outbox_messages if group == target and number <= upto
        ]

    def check_invariants(self) -> None:
        """Renumbered parcels have a last committed number."""
        assert self._renumbered_at.keys() <= self._upto.keys()
        assert all(upto >= 0 for upto in self._upto.values())
