"""The transactional outbox: messages between groups are numbered when sent and executed exactly once.

* A message gets its number in the log entry that causes it.
* The target accepts only the number after its *cursor*, and stores the new cursor in the entry with the
  effects.
* The source deletes a message after that entry has committed.

A group that has lost its log restarts from the archive, and may have forgotten its latest messages or
cursors. Each new stream therefore starts with a handshake that exchanges the target's cursor and the source's
first message number. Each side skips what the other has forgotten, so no number is used twice. Messages wait
for this handshake.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec import Struct, field

from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import ObjectId, object_id
from connserver.storage.outbox_state import CURSOR, OUTBOX, OUTBOX_MESSAGE
from partition.kernel.system_objects import Fields, SystemObjects

OUTBOX_LOCAL = 0x1_0000
CURSOR_LOCAL = 0x2_0000
"""The first local ids, in the group's first partition, of the counter and the cursor for each other group."""


class _Target(Struct):
    """The messages to one group. `last` is the last number assigned; `unconfirmed` holds (number, oid,
    body).
    """

    last: int = 0
    loaded: int = 0
    """The last number that was assigned before this worker became primary."""
    synchronized: bool = False
    """Whether this primary has received the target's cursor."""
    silent_since: float = 0.0
    """The world time since which messages have waited without a confirmation."""
    unconfirmed: deque[tuple[int, int, bytes]] = field(default_factory=deque)
    overtakable: int = 0
    """How many of the last messages local operations may overtake."""


class Outbox:
    """A group's unconfirmed outgoing messages, and its cursors for incoming ones."""

    def __init__(
        self, objects: SystemObjects, partition: int, unserved_s: Callable[[int], float | None]
    ) -> None:
        self.unserved_s = unserved_s
        """For how long the routing table has had no primary for a group, or None if it has one."""
        self.just_sent: dict[int, int] = {}
        """By target group, the number of the last message since the host has cleared this."""
        self._objects = objects
        self._partition = partition
        self._targets: dict[int, _Target] = {}
        self._cursors: dict[int, int] = {}

    def load(self) -> None:
        """Load the messages and cursors from the store."""
        for _, stored in self._objects.of_kind(OUTBOX):
            self._targets[stored["target"]] = _Target(stored["last"], stored["last"])
        for _, stored in self._objects.of_kind(CURSOR):
            self._cursors[stored["source"]] = stored["number"]
        for oid, stored in self._objects.of_kind(OUTBOX_MESSAGE):
            target = self._targets.setdefault(stored["target"], _Target())
            target.unconfirmed.append((stored["number"], oid, stored["body"]))
            target.silent_since = self._objects.turn.world_time
            target.last = target.loaded = max(target.last, stored["number"])  # its counter may be damaged
        for target in self._targets.values():
            target.unconfirmed = deque(sorted(target.unconfirmed))

    def loaded_numbers(self) -> dict[int, int]:
        """By target group: the last number that was assigned before this worker became primary."""
        return {group: target.loaded for group, target in self._targets.items()}

    # --- sending ---

    def send(self, target: int, body: bytes, *, may_be_overtaken: bool = False) -> None:
        """Number and store a message. It is sent once this turn has committed."""
        group = self._targets.setdefault(target, _Target())
        if not group.unconfirmed:
            group.silent_since = self._objects.turn.world_time
        self.just_sent[target] = group.last = group.last + 1
        group.overtakable = group.overtakable + 1 if may_be_overtaken else 0
        oid = self._objects.allocate(self._partition)
        self._write(target, group.last, oid, body)
        group.unconfirmed.append((group.last, oid, body))
        self._objects.turn.outbox_message(target, group.last, body)

    def _write(self, target: int, number: int, oid: int, body: bytes) -> None:
        fields: Fields = {"target": target, "number": number, "body": body}
        self._objects.write(ObjectId(oid), OUTBOX_MESSAGE, fields)
        self._write_last(target, number)

    def _write_last(self, target: int, number: int) -> None:
        counter = object_id(self._partition, OUTBOX_LOCAL + target)
        self._objects.write(counter, OUTBOX, {"target": target, "last": number})

    def synchronize(self, target: int, cursor: int) -> bool:
        """Handle the start of a stream to `target`, which has executed all messages through `cursor`.

        If the cursor is beyond what this group remembers, an earlier primary assigned those numbers and its
        log was lost. The unconfirmed messages are then renumbered and resent in this turn, and the result is
        True.
        """
        group = self._targets.setdefault(target, _Target())
        has_lost_numbers = not group.synchronized and cursor > group.loaded
        if has_lost_numbers:
            self.confirmed(target, group.loaded)
            self._renumber(target, after=cursor)
        else:
            self.confirmed(target, cursor)
        group.synchronized = True
        return has_lost_numbers

    def _renumber(self, target: int, after: int) -> None:
        """Store and send the unconfirmed messages again, under the numbers that follow `after`."""
        group = self._targets[target]
        messages, group.unconfirmed = group.unconfirmed, deque()
        group.last = after
        for _, oid, body in messages:
            group.last += 1
            group.unconfirmed.append((group.last, oid, body))
            self._write(target, group.last, oid, body)
            self._objects.turn.outbox_message(target, group.last, body)

    def recall(self, target: int, cursor: int) -> list[bytes]:
        """Handle the start of a stream to a target that has split, and rejects everything sent earlier.

        Removes and returns the messages after `cursor`, the last one that it executed. Later messages to the
        target reuse their numbers.
        """
        group = self._targets.setdefault(target, _Target())
        executed = cursor
        if not group.synchronized:
            # This primary has sent nothing yet, so a higher cursor counts messages from a log that was lost.
            executed = min(cursor, group.loaded)
        self.confirmed(target, executed)
        bodies = [body for _, _, body in group.unconfirmed]
        self.confirmed(target, group.last)  # deletes the recalled messages
        self._targets[target] = _Target(cursor, cursor, synchronized=True)
        self._write_last(target, cursor)
        return bodies

    def is_confirmed(self, target: int) -> bool:
        """Whether the target has confirmed all messages."""
        return target not in self._targets or not self._targets[target].unconfirmed

    def pending(self, target: int) -> range:
        """Return the numbers of the messages that a target has yet to confirm."""
        group = self._targets[target]
        return range(group.last + 1 - len(group.unconfirmed), group.last + 1)

    def is_unreachable(self, target: int) -> bool:
        """Whether a message would have to wait, perhaps only for a failover."""
        return self.unserved_s(target) is not None or self.is_stalled(target)

    def is_stalled(self, target: int) -> bool:
        """Whether the target seems to be down."""
        if (self.unserved_s(target) or 0.0) > STALLED_LOAN_S:
            return True
        now = self._objects.turn.world_time
        return not self.is_confirmed(target) and now - self._targets[target].silent_since > STALLED_LOAN_S

    def backlog(self, own_group: int, max_silence_s: float) -> int:
        """How many messages other groups have yet to confirm; 0 if one of these is unserved or silent."""
        count = 0
        for target, group in self._targets.items():
            if target == own_group or not group.unconfirmed:
                continue
            is_silent = self._objects.turn.world_time - group.silent_since > max_silence_s
            if is_silent or self.unserved_s(target) is not None:
                return 0
            count += len(group.unconfirmed)
        return count

    @property
    def all_confirmed(self) -> bool:
        """Whether every target has confirmed all messages."""
        return all(map(self.is_confirmed, self._targets))

    def unconfirmed(self) -> list[tuple[int, int, bytes]]:
        """Return (target, number, body) for the messages that must be resent to a target's new primary."""
        return [
            (target, number, body)
            for target, group in sorted(self._targets.items())
            for number, _, body in group.unconfirmed
        ]

    def confirmed(self, target: int, upto: int) -> None:
        """Delete the messages through `upto`, whose effects the target has committed."""
        group = self._targets.get(target)
        while group is not None and group.unconfirmed and group.unconfirmed[0][0] <= upto:
            _, oid, _ = group.unconfirmed.popleft()
            group.silent_since = self._objects.turn.world_time
            self._objects.delete(oid, OUTBOX_MESSAGE)

    # --- receiving ---

    def skip_forgotten(self, source: int, first: int) -> int:
        """Handle a stream that starts with message `first`, which implies that all earlier ones were
        confirmed.

        Advances the cursor if this group has forgotten some of them, and returns how many.
        """
        forgotten = max(0, first - 1 - self.cursor(source))
        if forgotten:
            self._move_cursor(source, first - 1)
        return forgotten

    def cursor(self, source: int) -> int:
        """Return the number of the last message from `source` that was executed here."""
        return self._cursors.get(source, 0)

    def accept(self, source: int, number: int) -> bool:
        """If this is the source's next message, advance the cursor in this turn's entry and return True."""
        cursor = self._cursors.get(source, 0)
        # Confirm a duplicate again, because the first confirmation may have been lost.
        if number <= cursor:
            self._objects.turn.confirm_outbox(source, cursor)
            return False
        if number != cursor + 1:
            return False
        self._move_cursor(source, number)
        self._objects.turn.confirm_outbox(source, number)
        return True

    def _move_cursor(self, source: int, number: int) -> None:
        self._cursors[source] = number
        self._objects.write(
            object_id(self._partition, CURSOR_LOCAL + source), CURSOR, {"source": source, "number": number}
        )

    def all_received(self, own: int) -> bool:
        """Whether all of this group's messages to itself have been executed, or may be overtaken."""
        group = self._targets.get(own)
        return group is None or group.last - group.overtakable <= self.cursor(own)

    def check_invariants(self) -> None:
        """Assert that each target's unconfirmed numbers are consecutive and end at the last one assigned."""
        for group in self._targets.values():
            numbers = [number for number, _, _ in group.unconfirmed]
            assert numbers == list(range(group.last - len(numbers) + 1, group.last + 1)), numbers
