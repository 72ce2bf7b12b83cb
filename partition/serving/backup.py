"""The state of a worker that is a backup: applies committed log entries of the primary.

Invariant: the state is that after exactly the entries up to `applied`. Entries are applied without a gap; if
some are missing, the worker attaches again. The outputs that gateways have not received, and the suspects of
crashes, are part of the state. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from connserver.cluster.messages import Cause, Deliver, Image
from connserver.errors import WireError
from partition.group.faults import suspects
from partition.objects.store import Store
from partition.serving.entry_encoding import causes_of, decode_entry
from partition.serving.retained_outputs import RetainedOutputs

STEP_ENTRIES = 64
"""Entries between two reports of progress: a few milliseconds of work."""


class Archive(Protocol):
    """The method of the archiver that is used here."""

    def add(self, op: int, images: list[Image], causes: list[Cause] | None) -> None: ...


class Backup:
    """A group's state while this worker is not primary.

    `applied`: the op after which the state in `store` is. `after`: the last entry that was received; 0 before
    the first. The log begins with the first output that a gateway may lack, which can be before `applied`.
    `archived`: the op up to which the archive and all gateways have everything.
    """

    def __init__(self, store: Store, first_partition: int, era: int, applied: int, archive: Archive) -> None:
        self.store = store
        self.era = era
        self.applied = applied
        self.after, self.archived = 0, applied
        self.retained = RetainedOutputs()
        self.split_off: list[Image] = []
        """What the group has given to another one, until the archive has it."""
        self._split_off_at = 0
        self._first_partition = first_partition
        self._archive = archive

    @property
    def received(self) -> int:
        """Up to this op nothing is missing."""
        return self.after or min(self.applied, self.archived)

    def keep_partitions(self, first: int, last: int) -> None:
        """The group was divided, and has only these partitions now."""
        split_off = self.store.keep(first, last)
        if split_off:
            self.split_off, self._split_off_at = split_off, self.applied

    def archived_upto(self, op: int) -> None:
        """The archive and all gateways have everything up to here."""
        self.archived = op
        if op >= self._split_off_at:
            self.split_off = []

    def deliver(self, message: Deliver, step: Callable[[], None] = lambda: None) -> bool:
        """Apply committed entries; False if earlier ones are missing, ValueError if one cannot be decoded.

        `step` is called regularly, to show progress while many entries are applied.
        """
        if message.era != self.era:
            return True
        # the first entries may be older than the loaded state, for the outputs that gateways lack
        if message.first_op > self.received + 1:
            return False
        for op, payload in enumerate(message.payloads, start=message.first_op):
            if op % STEP_ENTRIES == 0:
                step()
            if op > self.after:
                self._apply(op, payload)
                self.after = op
        return True

    def _apply(self, op: int, payload: bytes) -> None:
        # Of entries that the state already has, only the outputs are needed.
        try:
            entry = decode_entry(payload, None if op <= self.applied else self.store.image)
        except (WireError, ValueError) as error:
            raise ValueError(f"entry {op} of the log cannot be read: {error}") from None
        self.retained.received(entry.received)
        self.retained.add(op, entry.outputs)
        if op <= self.applied:
            return
        receive = self.store.receive
        for image in entry.images:
            receive(image)
        images = entry.images
        if entry.suspects:
            counted = suspects.count_crashes(self.store, self._first_partition, entry.suspects, op)
            images = [*images, *counted]
        self._archive.add(op, images, causes_of(entry))
        self.applied = op

    def rebased(self) -> None:
        """The log has dropped the entries that would follow, because the archive and all gateways have them.

        So it continues anywhere up to `applied`.
        """
        self.after = 0

    def resume(self, commit: int) -> None:
        """This worker was primary until now; its state is that after op `commit`."""
        self.applied = self.after = commit
        self.store.formers = None  # the entries have the causes of further changes

    def check_invariants(self) -> None:
        """The positions are valid, and the kept outputs are consistent."""
        self.retained.check_invariants()
        assert self.applied >= 0 and self.after >= 0
