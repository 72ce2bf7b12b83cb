"""The state of a backup worker, which applies the primary's committed log entries. No I/O.

Invariant: the state reflects exactly the entries through `applied`. Entries are applied without gaps; if some
are missing, the worker attaches again. The state includes the outputs that gateways have not received, and
the crash suspects.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from connserver.cluster.messages import Cause, Deliver, Image
from connserver.errors import WireError
from partition.kernel import suspects
from partition.objects.store import Store
from partition.objects.tables.image_tables import ImageSnapshot
from partition.serving.entry_encoding import causes_of, decode_changes, decode_entry
from partition.serving.retained_outputs import RetainedOutputs


class Archive(Protocol):
    """The part of the archiver that a backup uses."""

    def add(self, op: int, images: list[Image], causes: list[Cause] | None) -> None: ...

    def add_causes(self, op: int, kinds: set[str], causes: list[Cause] | None) -> None: ...


class Backup:
    """A group's state while this worker is not the primary.

    * `applied`: the last op that `store` reflects.
    * `after`: the last op received, or 0 before the first. Delivery starts at the oldest output that a
      gateway may lack, which can precede `applied`.
    * `archived`: the op through which the archive and all gateways have everything.
    """

    def __init__(self, store: Store, first_partition: int, era: int, applied: int, archive: Archive) -> None:
        self.store = store
        self.era = era
        self.applied = applied
        self.after = 0
        self.archived = applied
        self.retained = RetainedOutputs()
        self.split_off = ImageSnapshot()
        """The objects that a split has moved to another group. They are kept until the archive has them."""
        self._split_off_at = 0
        self._obsolete = ImageSnapshot()
        """Split-off objects that are archived, and wait for `free_memory`."""
        self._first_partition = first_partition
        self._archive = archive

    @property
    def received(self) -> int:
        """The op through which no entry is missing."""
        return self.after or min(self.applied, self.archived)

    def keep_partitions(self, first: int, last: int) -> None:
        """Drop the objects outside these partitions, after the group has been split."""
        split_off = self.store.keep(first, last)
        if split_off:
            self.split_off = self.split_off + split_off
            self._split_off_at = self.applied

    def archived_upto(self, op: int) -> None:
        """Record that the archive and all gateways have everything through `op`."""
        self.archived = op
        if self.split_off and op >= self._split_off_at:
            self._obsolete = self._obsolete + self.split_off
            self.split_off = ImageSnapshot()

    def free_memory(self, count: int) -> bool:
        """Free about `count` objects that are idle or that a split has moved. Returns whether more remain."""
        if self._obsolete:
            self._obsolete.discard(count)
            return True
        if self.store.trim_indexes(count):
            return True
        if self.store.drop_idle(count):
            return True
        return self.store.pack_idle(count)

    def deliver(self, message: Deliver, step: Callable[[], None] = lambda: None) -> bool:
        """Apply committed entries. Return False if earlier ones are missing.

        Raises ValueError if an entry cannot be decoded. `step` reports progress, before each entry.
        """
        if message.era != self.era:
            return True
        # the first entries may be older than the loaded state, for the outputs that gateways lack
        if message.first_op > self.received + 1:
            return False
        for op, payload in enumerate(message.payloads, start=message.first_op):
            step()
            if op > self.after:
                self._apply(op, payload)
                self.after = op
        return True

    def _apply(self, op: int, payload: bytes) -> None:
        # If the state already reflects an entry, only its outputs and causes are needed.
        try:
            entry = decode_entry(payload, None if op <= self.applied else self.store.image)
        except (WireError, ValueError) as error:
            raise ValueError(f"entry {op} of the log cannot be read: {error}") from None
        self.retained.received(entry.received)
        self.retained.add(op, entry.outputs)
        if op <= self.applied:
            self._archive.add_causes(op, *decode_changes(payload, self.store.image))
            return
        images = entry.images
        self.store.receive_all(images)
        if entry.suspects:
            counted = suspects.count_crashes(self.store, self._first_partition, entry.suspects, op)
            images = [*images, *counted]
        self._archive.add(op, images, causes_of(entry))
        self.applied = op

    def rebased(self) -> None:
        """Accept a delivery that starts anywhere up to `applied`.

        The log has been truncated past the next entry, because the archive and all gateways have it.
        """
        self.after = 0

    def resume(self, commit: int) -> None:
        """Continue as a backup after being the primary, with the state as of op `commit`."""
        self.applied = self.after = commit
        self.store.previous_images = None  # the entries have the causes of further changes

    def check_invariants(self) -> None:
        """Assert that the positions are valid and the retained outputs are consistent."""
        self.retained.check_invariants()
        assert self.applied >= 0 and self.after >= 0
