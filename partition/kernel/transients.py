"""Snapshots of objects' transient and fast fields, which a new primary restores.

A change of such a field needs no log entry of its own: it is saved with the next durable change in its
partition, or by `DelayedWrites` within half a second.

Invariant: all unsaved objects of a partition are saved together, between two handlers and in one log entry. A
handler uses only one partition, so after a crash each partition is in a state that existed between two
transactions. The only exception is an object that exceeds a size limit, which is reported as an incident.

After a failover or a reload, a partition is *opened* before its first use, or else by a scan. That converts
the snapshots which another version of a plugin has left there.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import Any, ClassVar, Final

from msgspec import DecodeError
from msgspec.msgpack import Decoder

from connserver.cluster.messages import Image
from connserver.limits import SNAPSHOT_BYTES, SNAPSHOT_ENTRY_BYTES
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.objects import Object
from connserver.protocol.records import pack_into
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.kernel.scans import Scan, Scans
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.transient_pages import PagedSnapshot, StoredPart, join_parts
from partition.kernel.turn import IMAGE_BYTES
from partition.kernel.waiting.loans import Loans
from partition.messages.callers import SYSTEM_CALLER
from partition.objects.schema.conversion import TransientValues
from partition.objects.schema.kinds import TRANSIENT, TRANSIENT_PART, Kinds

MAX_UNPAGED_BYTES: Final = 4_096
"""A larger snapshot is split into parts. It becomes one object again at half of this size."""


class StoredSnapshot(StoredRecord, gc=False):
    """The transient fields of the object `of`; absent ones have their defaults. See `TransientValues`."""

    KIND: ClassVar[str] = TRANSIENT

    of: int
    fields: dict[str, Any]
    schema: int = 0


_decode_snapshot = Decoder(StoredSnapshot).decode


def _layout(kinds: Kinds) -> object:
    """Return what decides whether a snapshot needs a conversion."""
    return kinds.user, {name: (kind.schema, kind.transients) for name, kind in kinds.by_name.items()}


class Transients:
    """Stores snapshots as system objects, in the same partition as the object that they belong to.

    `unsaved`: the objects that have unsaved changes, by partition.
    """

    def __init__(
        self, objects: SystemObjects, dispatcher: BaseDispatcher, loans: Loans, scans: Scans
    ) -> None:
        self._scans = scans
        self._objects = objects
        self._dispatcher = dispatcher
        self._store = dispatcher.store
        self.unsaved = self._store.unsaved_transients
        self._loans = loans
        self._unpaged: dict[int, int] = {}
        """Object id → id of its snapshot, if that is one object."""
        self._paged: dict[int, PagedSnapshot] = {}
        """Object id → its snapshot, if that is split into parts."""
        self.too_large: set[int] = set()
        """Objects that have no snapshot because of a size limit, and have been reported."""
        self._indexed: set[int] | None = set()
        """The partitions whose snapshots are in `_unpaged` and `_paged`; None means all."""
        self.is_converting = False
        """Whether any partition may still need `open`."""
        self._opened_for: dict[int, Kinds] = {}
        """The kinds for which each partition was opened since the last scan ended."""
        self._scanned_for = Kinds()
        """The kinds for which all other partitions were opened."""
        self._reported: set[tuple[str, str]] = set()
        """The (kind, field) that these plugins have reset; the field is "" for a failed migration."""

    def load(self) -> None:
        """Let objects get their transient fields from the snapshots when they are next read."""
        # A worker that was primary before still has its unsaved values, which must not mix with saved ones.
        self._store.reset_transients(self)
        self.is_converting = True
        self.convert()

    def _index(self, partition: int) -> None:
        if self._indexed is not None and partition not in self._indexed:
            self._read(partition)

    def _read(self, partition: int) -> list[StoredSnapshot]:
        """Index a partition's snapshots, and return them. Those in parts lack the values of their fields."""
        stored = self._store.snapshots_in(partition)
        try:
            unpaged = dict(zip(stored, map(_decode_snapshot, stored.values()), strict=True))
        except DecodeError, UnicodeDecodeError, RecursionError:
            unpaged = dict(self._objects.in_partition(StoredSnapshot, partition))
        parts = self._objects.in_partition(StoredPart, partition)
        if self._indexed is not None and partition not in self._indexed:
            self._indexed.add(partition)
            self._unpaged |= {snapshot.of: oid for oid, snapshot in unpaged.items()}
            for oid, part in parts:
                paged = self._paged.get(part.of) or self._start_paging(part.of)
                paged.ids[part.field, part.page] = oid
                paged.size += self._store.size_of(oid)
        outlines = (StoredSnapshot(part.of, {part.field: None}, part.schema) for _, part in parts)
        return [*unpaged.values(), *outlines]

    def values_of(self, oid: int) -> TransientValues | None:
        """Return the saved fields of an object, or None if it has none or they are damaged."""
        self._index(oid >> 48)
        if oid in self._paged:
            records = (self._objects.get(part, StoredPart) for part in self._paged[oid].ids.values())
            if parts := list(filter(None, records)):
                values = join_parts({(part.field, part.page): part.value for part in parts})
                return TransientValues(values, parts[-1].schema)
        elif oid in self._unpaged and (stored := self._objects.get(self._unpaged[oid], StoredSnapshot)):
            return TransientValues(stored.fields, stored.schema)
        return None

    # --- other versions of plugins ---

    def convert(self) -> None:
        """Migrate the values that another version of a plugin has left, and move them to their new fields.

        Only objects in use are converted at once. Snapshots record their schema, so after a crash the next
        primary converts those that were not saved.
        """
        self._reported.clear()
        kinds = self._dispatcher.plugins.kinds
        self.is_converting |= _layout(kinds) != _layout(self._scanned_for)
        for partition, oids in groupby(self._store.outdated_transients(), partition_of):
            self._objects.turn.end_if_large()
            self._convert_together(partition, oids)
        if not self.is_converting:
            self._scanned_for = kinds
            return
        for body in list(self._loans.locks):  # a write-back needs to know what was converted during its loan
            self._objects.turn.end_if_large()
            self.open(partition_of(body))
        self._scans.start("snapshots", self._open_all())

    def _open_all(self) -> Scan:
        for kind in (TRANSIENT, TRANSIENT_PART):
            for partition in self._store.partitions(kind):
                self.open(partition)
                yield len(self._store.ids_in(kind, partition))
        self._indexed = None
        self._opened_for = {}
        self._scanned_for = self._dispatcher.plugins.kinds
        self.is_converting = False

    def open(self, partition: int) -> None:
        """Convert a partition's snapshots for the current plugins, unless that has been done."""
        store = self._store
        kinds = self._dispatcher.plugins.kinds
        former = self._opened_for.get(partition, self._scanned_for)
        if former is kinds:
            return
        self._opened_for[partition] = kinds
        outdated = []
        current_shapes = set()
        for snapshot in self._read(partition):
            oid = snapshot.of
            image = store.image(snapshot.of)
            if image is None:
                continue
            shape = (image.kind, snapshot.schema, *snapshot.fields)
            if shape in current_shapes:
                continue  # an earlier snapshot of this shape needed no conversion
            kind = kinds.of_image(image)
            if kind is None or store.supersedes_snapshot(oid):
                continue
            values = self.values_of(oid)
            if values is None:
                continue
            former_kind = former.of_image(image)
            if former_kind is not None and values.schema in (0, former_kind.schema):
                values = TransientValues(values.values, former_kind.schema, former_kind)
            if values.need_conversion(kind):
                store.restore_later(oid, values)
                outdated.append(oid)
            else:
                current_shapes.add(shape)
        if outdated:
            self._convert_together(partition, sorted(outdated))

    def _convert_together(self, partition: int, oids: Iterable[int]) -> None:
        """Convert objects of one partition. If that stores anything, save their snapshots with it."""
        turn = self._objects.turn
        store = self._store
        writes = turn.writes
        # The handler that opens the partition may already have consumed a timer, which is its own change.
        handler_images = dict(store.previous_images or {})
        if store.previous_images:
            store.previous_images.clear()
        for oid in oids:
            self._objects.on_progress()
            self._convert_object(oid)
        if turn.writes != writes:  # otherwise `DelayedWrites` spreads the snapshots over log entries
            # A value that has moved between an image and a snapshot must not be lost between two log entries.
            self.save(partition, retry=True)
            if store.previous_images and self._dispatcher.causes is not None:
                # Otherwise the history would attribute the new images to the next player who calls a method.
                self._dispatcher.causes.add(SYSTEM_CALLER, "plugin reload")
        if store.previous_images is not None:
            store.previous_images.update(handler_images)

    def _convert_object(self, oid: int) -> None:
        store = self._store
        conversion = store.take_converted(oid)
        image = store.image(oid)
        if conversion is None or image is None:
            return
        if conversion.image is not None:
            is_lent = self._loans.defer_conversion(oid, conversion)
            if not is_lent:
                self._objects.place(conversion.image)
        store.load_with(oid, conversion.values)
        if store.transients_of(oid) is None:
            self.forget(oid)
        else:
            store.transients_changed(oid, {})
        if conversion.failure:
            self._report_once(image.kind, "", conversion.failure)
        store.reset_fields |= {(image.kind, name): reason for name, reason in conversion.misfits.items()}
        self.report_resets()

    def report_resets(self) -> None:
        """Report the fields that have lost their values as their objects were loaded."""
        resets, self._store.reset_fields = self._store.reset_fields, {}
        for (kind, name), reason in resets.items():
            self._report_once(
                kind,
                name,
                f"{kind}: the field {name!r} was reset to its default, because its values no longer match "
                f"its type: {reason}",
            )

    def _report_once(self, kind: str, field: str, problem: str) -> None:
        if (kind, field) not in self._reported:
            self._reported.add((kind, field))
            self._dispatcher.report(problem)

    # --- saving ---

    def adopt(self, oid: int, values: TransientValues) -> None:
        """Store the transient fields of an entity that has arrived, even if no plugin can read them."""
        snapshot = self._unpaged[oid] = self._objects.allocate(partition_of(oid))
        self._objects.put(snapshot, StoredSnapshot(oid, dict(values.values), values.schema))
        image = self._store.image(oid)
        kind = self._dispatcher.plugins.kinds.of_image(image) if image is not None else None
        if kind is not None and not values.need_conversion(kind):
            self._store.unload(oid)
            return
        self._store.restore_later(oid, values)
        # During a reload, it can come from a group that already runs a version with a later schema.
        is_readable = kind is not None and values.schema <= kind.readable_schemas()[-1]
        if is_readable:
            self._convert_object(oid)
            self.save(partition_of(oid))

    def forget(self, oid: int) -> None:
        """Delete the snapshot of a deleted object: a later object with the same name must not get it."""
        self._index(oid >> 48)
        self.too_large.discard(oid)
        self._delete_unpaged(oid)
        self._delete_parts(oid)

    def save(self, partition: int, *, retry: bool = False) -> int:
        """Add the unsaved changes of a partition to the turn; returns the number of objects.

        `retry`: also measure the objects that were too large, which takes too long to do after every handler.
        """
        oids = self.unsaved.pop(partition, None)
        if oids is None:
            return 0
        if self.is_converting:
            self._index(partition)
        if self.too_large and not retry:
            postponed = oids & self.too_large
            if postponed:
                self.unsaved[partition] = postponed
                oids -= postponed
        pending = self._save_paged(oids) if self._paged else oids
        for oid, data in self._save_small(partition, pending):
            self._save_large(oid, data)
        return len(oids)

    def _save_paged(self, oids: set[int]) -> set[int]:
        """Save the objects whose snapshots stay split into parts, and return the others."""
        saved = set()
        for oid in self._paged.keys() & oids:
            paged = self._paged[oid]
            if (state := self._store.transients_of(oid)) is None:
                continue
            self._save_parts(oid, paged, *state)
            # Only half the limit, so that a snapshot near it does not change its form at every save.
            if paged.size >= MAX_UNPAGED_BYTES // 2 or oid in self.too_large:
                saved.add(oid)
            else:
                self._delete_parts(oid)
        return oids - saved

    def _save_small(self, partition: int, oids: set[int]) -> list[tuple[int, bytes]]:
        """Save the snapshots that are within all limits as one batch, and return the others, packed.

        Nearly every move in a busy world passes through this loop.
        """
        store = self._store
        turn = self._objects.turn
        ids = self._unpaged
        stored = store.snapshots_in(partition)
        room = SNAPSHOT_ENTRY_BYTES - turn.size - IMAGE_BYTES * len(oids)
        images = {}
        size = 0
        large = []
        buffer = bytearray()
        for oid, values, schema in store.values_to_save(oids):
            snapshot = ids.get(oid)
            if snapshot is None and store.has_default_transients(oid):
                self.too_large.discard(oid)
                continue
            pack_into(StoredSnapshot(oid, values, schema), buffer)
            data = bytes(buffer)
            if len(data) > MAX_UNPAGED_BYTES or size + len(data) > room:
                large.append((oid, data))
                continue
            if snapshot is None:
                snapshot = ids[oid] = self._objects.allocate(partition)
                self.too_large.discard(oid)
            elif data == stored.get(snapshot):
                continue
            images[snapshot] = Image(snapshot, TRANSIENT, 1, data)
            size += len(data)
        store.put_snapshots(images.values())
        turn.images(images, size)
        return large

    def _save_large(self, oid: int, data: bytes) -> None:
        """Save a packed snapshot that `_save_small` has left: in parts, whole, or not if over a limit."""
        snapshot = self._unpaged.get(oid)
        state = self._store.transients_of(oid)
        assert state is not None
        if MAX_UNPAGED_BYTES < len(data) <= SNAPSHOT_BYTES:
            self._delete_unpaged(oid)
            self._save_parts(oid, self._start_paging(oid), *state)
            return
        if data == self._stored_data(snapshot):
            return
        fits = self._check_size(oid, len(data), len(data))
        if fits:
            if snapshot is None:
                snapshot = self._unpaged[oid] = self._objects.allocate(partition_of(oid))
            self._objects.place(Image(snapshot, TRANSIENT, 1, data))

    def _start_paging(self, oid: int) -> PagedSnapshot:
        self._store.unsaved_entries[oid] = {}
        paged = self._paged[oid] = PagedSnapshot(oid)
        return paged

    def _save_parts(self, oid: int, paged: PagedSnapshot, live: Object, values: dict[str, Any]) -> None:
        entries, self._store.unsaved_entries[oid] = self._store.unsaved_entries[oid], {}
        changed = {}
        written = 0
        replaced = 0
        for key, data in paged.changes(live, values, entries, self._store.schema_of(live)).items():
            stored = self._stored_data(paged.ids.get(key))
            if data != stored:
                changed[key] = data
                written += len(data or b"")
                replaced += len(stored or b"")
        paged.size += written - replaced
        if not self._check_size(oid, paged.size, written):
            return
        for key, data in changed.items():
            part = paged.ids.pop(key, None) or self._objects.allocate(partition_of(oid))
            if data is not None:
                paged.ids[key] = part
            self._objects.place(Image(part, TRANSIENT_PART, 1, data))

    def _stored_data(self, snapshot: int | None) -> bytes | None:
        image = None if snapshot is None else self._store.image(snapshot)
        return None if image is None else image.data

    def _check_size(self, oid: int, size: int, written: int) -> bool:
        """Whether a snapshot of `size` bytes, of which `written` have changed, is within the limits.

        If not, the old snapshot is deleted, because it would become arbitrarily old, and that is reported.
        """
        if size > SNAPSHOT_BYTES:
            problem = f"have {size} bytes, more than {SNAPSHOT_BYTES}"
        elif self._objects.turn.size + written > SNAPSHOT_ENTRY_BYTES:
            problem = f"do not fit the {SNAPSHOT_ENTRY_BYTES} bytes that a partition can save at once"
        else:
            self.too_large.discard(oid)
            return True
        image = self._store.image(oid)
        if oid not in self.too_large and image is not None:
            self._dispatcher.report(
                f"{image.kind} {format_oid(oid)}: its transient and fast fields {problem}, so a failover "
                "would reset them to their defaults: remove entries that are not needed, or spread them over "
                "several rooms or partitions"
            )
        self.forget(oid)
        self.too_large.add(oid)
        return False

    def _delete_unpaged(self, oid: int) -> None:
        if oid in self._unpaged:
            self._objects.delete(self._unpaged.pop(oid), TRANSIENT)

    def _delete_parts(self, oid: int) -> None:
        if oid in self._paged:
            del self._store.unsaved_entries[oid]
            for part in self._paged.pop(oid).ids.values():
                self._objects.delete(part, TRANSIENT_PART)

    def check_invariants(self) -> None:
        """Every listed snapshot is stored, in exactly one form."""
        self.check_objects([*self._unpaged, *self._paged])

    def check_objects(self, oids: Iterable[int]) -> None:
        """Like `check_invariants`, for the snapshots of some objects."""
        for oid in oids:
            if oid in self._unpaged:
                stored = self._objects.read(self._unpaged[oid], TRANSIENT)
                assert stored is not None and stored["of"] == oid and oid not in self._paged
            elif (paged := self._paged.get(oid)) is not None:
                sizes = [self._store.size_of(part) for part in paged.ids.values()]
                assert all(sizes) and sum(sizes) == paged.size
