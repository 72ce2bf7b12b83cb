"""Decides which outbox messages can be sent to other groups: those whose number has committed. No I/O.

After a group has lost its log, its next messages can have numbers that the target has already seen. The
outbox then renumbers them, and they must no longer be sent under their old numbers.
"""

from __future__ import annotations

from collections.abc import Iterable

from partition.kernel.outbox import Outbox

OutboxByGroup = dict[int, list[tuple[int, bytes]]]
"""Committed outbox messages as (number, body), by target group."""


class CommittedOutbox:
    """Tracks the committed part of the outbox during one grant.

    Initially that is what the outbox has loaded. Loading a group can already send further messages.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._upto = outbox.loaded_numbers()
        """By target group: the number of the last committed outbox message."""
        self._renumbered_at: dict[int, int] = {}
        """By target group: the op of the entry that renumbers its outbox messages."""

    def cursor_received(self, target: int, cursor: int, head: int, *, taken_back: bool = False) -> None:
        """Handle a group's cursor: the number of the last message that it has applied.

        `head` is the last op executed here. For `taken_back`, see `Splitter.learn`.
        """
        is_renumbered = taken_back
        if not taken_back:
            is_renumbered = self._outbox.synchronize(target, cursor)
        if is_renumbered:
            # the old numbers must not be sent any more, and the new ones not before they have committed
            self._renumbered_at[target] = head + 1
            self._upto[target] = cursor

    def release(
        self, outbox_messages: Iterable[tuple[int, int, bytes]], op: int, released: OutboxByGroup
    ) -> None:
        """Add the messages (target, number, body) of the committed entry `op` to `released`."""
        for target, number, body in outbox_messages:
            if number and op < self._renumbered_at.get(target, 0):
                continue
            self._upto[target] = max(number, self._upto.get(target, 0))
            released.setdefault(target, []).append((number, body))

    def unconfirmed(self, target: int) -> list[tuple[int, bytes]]:
        """The committed outbox messages to a group that it has not confirmed: (number, body)."""
        upto = self._upto.get(target, 0)
        outbox_messages = self._outbox.unconfirmed()
        return [
            (number, body) for group, number, body in outbox_messages if group == target and number <= upto
        ]

    def check_invariants(self) -> None:
        """Renumbered outbox messages have a last committed number."""
        assert self._renumbered_at.keys() <= self._upto.keys()
        assert all(upto >= 0 for upto in self._upto.values())
