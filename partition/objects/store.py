"""All objects of one partition group in memory: their images, and the live objects that callbacks use.

An *image* is the packed, stored form of an object. A *live object* is an instance of the plugin's class,
which is loaded from the image on demand.

Invariants:

* A live object has the values of its image, and is dropped when another image replaces that one.
* An id is never used twice: the log has an image that reserves a range of ids before any of them is used.
* System objects (kinds `cs.…`) never become live.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from heapq import nsmallest
from itertools import chain
from typing import Any

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import ID_RANGE
from connserver.protocol.ids import FIRST_NAMED_LOCAL, local_of, object_id, partition_of
from connserver.protocol.objects import Object, copied
from connserver.world import Entity
from partition.objects.conversion import Conversion, TransientValues, convert
from partition.objects.indexes import KindIndex
from partition.objects.kinds import MISFIT_ERRORS, SYSTEM, TIMER, USER, Kind, Kinds
from partition.objects.shared_change import SharedChange
from partition.objects.stored_form import DamagedObject, is_whole, read_fields

Entries = dict[str, set[Any] | None]
"""The map entries that may have changed: field → their keys, or None for the whole field."""

COUNTER = "cs.ids"
"""The kind of the object with local id 0 in each partition, which records the end of the reserved ids."""

_WITH_BOOKKEEPING = frozenset({COUNTER, TIMER})
"""The system kinds for which the store maintains more than the image."""

BATCH_OBJECTS = 1_000
"""The approximate size of the batches that `Store.batches` yields."""

FIRST_LOCAL = 1 << 20
"""The first local id that is allocated. Lower ones are reserved for system objects with fixed ids."""


class IdRange(Struct):
    """The ids of a partition: `next` is the first free one, and those below `end` are reserved in the log."""

    next: int
    end: int


class Store:
    """The images, live objects, ids and indexes of a group."""

    def __init__(self) -> None:
        self._images: dict[int, Image] = {}
        self._of_kind: dict[str, dict[int, set[int]]] = {}
        self._schemas: dict[str, Counter[int]] = {}
        """How many objects of each plugin kind are stored in each schema."""
        self.size = 0
        """The total size of all images, in bytes."""
        self._live: dict[int, Object] = {}
        self._id_ranges: dict[int, IdRange] = {}
        self._indexes: dict[type[Object], KindIndex] = {}
        self._kinds = Kinds()
        self._unread_transients: dict[int, TransientValues] = {}
        """Transient fields from snapshots or from former plugins, for objects that were not read since."""
        self.unsaved_transients: defaultdict[int, set[int]] = defaultdict(set)
        """Objects whose transient fields may have changed since their snapshot, by partition."""
        self.unsaved_entries: dict[int, Entries] = {}
        """The unsaved entries of each object whose snapshot is split into parts."""
        self.changed_fast: dict[int, Entries] = {}
        """Objects whose fast fields may have changed since they were last sent, with the affected entries."""
        self.changed_entities: dict[int, Entity] = {}
        """The entities that transactions have changed, created or deleted since their zones were updated."""
        self.deleted_users: list[str] = []
        """The login names of deleted users whose deletion handlers have not run yet."""
        self.shared_changes: list[SharedChange] = []
        """Changes of objects whose kind has shared fields, since the group last sent them."""
        self.previous_images: dict[int, Image | None] | None = None
        """The previous images of changed plugin objects and timers; None if no history is kept."""
        self._scan: tuple[str, int, Iterator[list[Image]]] | None = None
        """The unfinished scan of `batches`: its kind, the last id returned, and the remaining batches."""
        self._suspect_images: dict[int, bool | None] = {}
        """Objects whose image is not exactly one map → whether it is damaged, or None until checked."""

    def __len__(self) -> int:
        return len(self._images)

    def __iter__(self) -> Iterator[Image]:
        """All images, in any order."""
        return iter(self._images.values())

    def __contains__(self, oid: object) -> bool:
        return oid in self._images

    def fast_changed(self, oid: int, entries: Entries) -> None:
        """Record that clients must be sent the changes in these entries of fast fields."""
        add_entries(self.changed_fast.setdefault(oid, {}), entries)

    def transients_changed(self, oid: int, entries: Entries) -> None:
        """Record that a transaction has changed these transient fields, which include fast ones.

        `entries` may name a key whose value is the same as before, or that the map never had. A key that was
        removed and added again is now at the end of its map.
        """
        self.unsaved_transients[oid >> 48].add(oid)
        unsaved = self.unsaved_entries.get(oid)
        if unsaved is not None:
            for name, keys in entries.items():
                if keys is None:
                    unsaved[name] = None
                elif (known := unsaved.setdefault(name, set())) is not None:
                    known.update(keys)

    # --- images ---

    def load(self, images: Iterable[Image]) -> None:
        """Add images from the archive."""
        for image in images:
            self.receive(image)

    def image(self, oid: int) -> Image | None:
        """The image of an object or system object."""
        return self._images.get(oid)

    def size_of(self, oid: int) -> int:
        """Bytes in the image of an object; 0 if it does not exist."""
        image = self._images.get(oid)
        return 0 if image is None or image.data is None else len(image.data)

    def images(self, kind: str = "") -> Iterator[Image]:
        """All images, or those of a kind, in the order of their ids."""
        if not kind:
            return iter([self._images[oid] for oid in sorted(self._images)])
        id_sets = self._of_kind.get(kind, {}).values()
        return iter([self._images[oid] for oid in sorted(oid for ids in id_sets for oid in ids)])

    def page(self, kind: str, after: int, count: int) -> list[Image]:
        """Return the first `count` images of a kind with ids above `after`. "" means all plugin kinds."""
        tables = self._id_tables(kind)
        page_ids: list[int] = []
        for partition in _partitions(tables, after):
            ids = (oid for partitions in tables for oid in partitions.get(partition, ()) if oid > after)
            page_ids += nsmallest(count - len(page_ids), ids)
            if len(page_ids) == count:
                break
        return [self._images[oid] for oid in page_ids]

    def batches(self, kind: str, after: int) -> Iterator[list[Image]]:
        """Yield the images of a kind with ids above `after`, in batches. "" means all plugin kinds.

        The caller can stop, and resume later after the last id that it received. Resuming is free because the
        scan is cached, so it may miss objects that were created in the meantime.
        """
        if self._scan is None or self._scan[:2] != (kind, after):
            self._scan = kind, after, self._batches(self._id_tables(kind), after)
        batches = self._scan[2]
        for images in batches:
            self._scan = kind, images[-1].oid, batches
            yield images
        self._scan = None

    def _batches(self, tables: list[dict[int, set[int]]], after: int) -> Iterator[list[Image]]:
        batch: list[Image] = []
        for partition in _partitions(tables, after):
            ids = sorted(chain.from_iterable(partitions.get(partition, ()) for partitions in tables))
            for first in range(bisect_right(ids, after), len(ids), BATCH_OBJECTS):
                images = map(self._images.get, ids[first : first + BATCH_OBJECTS])
                batch += [image for image in images if image is not None]
                if len(batch) >= BATCH_OBJECTS:
                    yield batch
                    batch = []
        if batch:
            yield batch

    def _id_tables(self, kind: str) -> list[dict[int, set[int]]]:
        """Return one map from partition to ids for each matching kind. "" means all plugin kinds."""
        kinds = [kind] if kind else [name for name in self._of_kind if not name.startswith(SYSTEM)]
        return [partitions for name in kinds if (partitions := self._of_kind.get(name))]

    def fixed(self, partition: int) -> list[Image]:
        """Return the system objects of a partition that have fixed ids rather than allocated ones."""
        oids = (oid for partitions in self._of_kind.values() for oid in partitions.get(partition, ()))
        return [self._images[oid] for oid in oids if 0 < local_of(oid) < FIRST_LOCAL]

    def keep(self, first: int, last: int) -> list[Image]:
        """Remove and return the objects outside this range of partitions, which a split has given away."""
        removed = []
        for partitions in list(self._of_kind.values()):
            for partition in [number for number in partitions if not first <= number <= last]:
                for oid in list(partitions[partition]):
                    image = self._images[oid]
                    removed.append(image)
                    self.update(Image(oid, image.kind, image.schema, None))
                self._id_ranges.pop(partition, None)
        return removed

    def receive(self, image: Image) -> None:
        """Set an image from another process. A damaged image is kept unchanged and marked as suspect."""
        self.put(image)
        if image.data is not None and not is_whole(image.data):
            self._suspect_images[image.oid] = None

    def is_damaged(self, oid: int) -> bool:
        """Whether an object cannot be used because its image is damaged."""
        if oid not in self._suspect_images:
            return False
        is_damaged = self._suspect_images[oid]
        if is_damaged is None:
            image = self._images[oid]
            kind = self._kinds.of_image(image)
            try:
                read_fields(image, kind.stored if kind is not None and kind.schema == image.schema else ())
                is_damaged = False
            except DamagedObject:
                is_damaged = True
            self._suspect_images[oid] = is_damaged
        return is_damaged

    def damaged(self) -> list[Image]:
        """Return the images of all damaged objects."""
        return [self._images[oid] for oid in self._suspect_images if self.is_damaged(oid)]

    def put(self, image: Image) -> None:
        """Set an object's image and drop its live object."""
        kind, former = image.kind, self._images.get(image.oid)
        is_rewritten = former is not None and former.kind == kind and former.schema == image.schema
        if is_rewritten and image.data and kind.startswith(SYSTEM) and kind not in _WITH_BOOKKEEPING:
            # Fast path for the most frequent writes, also on backups: snapshots, views and outbox counters.
            assert former is not None
            self._images[image.oid] = image
            self._suspect_images.pop(image.oid, None)
            self.size += len(image.data) - len(former.data or b"")
            return
        self._live.pop(image.oid, None)
        self.update(image)
        if image.kind == COUNTER:
            self._id_ranges.pop(partition_of(image.oid), None)

    def update(self, image: Image, live: Object | None = None) -> None:
        """Set an object's image without dropping its live object. `live` is the source of the image."""
        oid = image.oid
        if self._suspect_images:
            self._suspect_images.pop(oid, None)
        former = self._images.get(oid)
        if self.previous_images is not None and (image.kind == TIMER or not image.kind.startswith(SYSTEM)):
            self.previous_images.setdefault(oid, former)
        self.size += len(image.data or b"") - (len(former.data or b"") if former is not None else 0)
        is_relisted = former is not None and (
            image.data is None or former.kind != image.kind or former.schema != image.schema
        )
        if former is not None and is_relisted:
            self._unlist(former)
            former = None
        if image.data is None:
            self._images.pop(oid, None)
            self._live.pop(oid, None)
            self._unread_transients.pop(oid, None)
        else:
            self._images[oid] = image
            if former is None:
                self._of_kind.setdefault(image.kind, {}).setdefault(partition_of(oid), set()).add(oid)
                if not image.kind.startswith(SYSTEM):
                    self._schemas.setdefault(image.kind, Counter())[image.schema] += 1
            if live is not None:
                self._live[oid] = live
        if self._indexes and (is_relisted or not image.kind.startswith(SYSTEM)):
            for index in self._indexes.values():
                index.update(image, live)

    def _unlist(self, image: Image) -> None:
        partitions = self._of_kind.get(image.kind, {})
        partition = partition_of(image.oid)
        ids = partitions.get(partition, set())
        ids.discard(image.oid)
        if not ids:
            partitions.pop(partition, None)
            if not partitions:
                self._of_kind.pop(image.kind, None)
        if not image.kind.startswith(SYSTEM):
            counts = self._schemas[image.kind]
            counts[image.schema] -= 1
            if not counts[image.schema]:
                del counts[image.schema]

    # --- live objects ---

    def bind(self, kinds: Kinds) -> list[str]:
        """Switch to these kinds. Objects are reloaded from their images, and keep their transient fields.

        Returns a message for each transient field that had to be reset. Indexes of unchanged classes are
        kept. Values that need a conversion are left for `outdated_transients` and `take_converted`.
        """
        if kinds is self._kinds:
            return []
        carried_over = dict(self._transients_to_keep(kinds))
        was_live = sorted(carried_over.keys() & self._live.keys())
        self._kinds = kinds
        self._suspect_images = dict.fromkeys(self._suspect_images)
        self._live.clear()
        self.drop_unused_indexes()
        self._unread_transients = carried_over
        reset: dict[tuple[str, str], str] = {}
        for oid in was_live:
            kind = kinds.of_image(self._images[oid])
            if kind is not None and not carried_over[oid].need_conversion(kind):
                for name, reason in self.restore_transients(oid, carried_over.pop(oid).values).items():
                    reset[kind.name, name] = reason
        return [describe_reset(kind, name, reason) for (kind, name), reason in reset.items()]

    def _transients_to_keep(self, kinds: Kinds) -> Iterator[tuple[int, TransientValues]]:
        yield from self.all_transients()
        for oid, live in self._live.items():
            former = self._kinds.by_class.get(type(live))
            if former is not None and not former.transients:
                kind = kinds.by_name.get(former.name)
                if kind is not None and kind.transients:  # stored fields may have become transient
                    yield oid, TransientValues({}, former.schema, former)

    def all_transients(self) -> Iterator[tuple[int, TransientValues]]:
        """Yield the transient fields of live objects, without copying, and then of objects not yet read."""
        for oid, live in self._live.items():
            kind = self._kinds.by_class.get(type(live))
            if kind is not None and kind.transients:
                values = {name: live.__dict__[name] for name in kind.transients}
                yield oid, TransientValues(values, kind.schema, kind)
        for oid, unread in self._unread_transients.items():
            kind = self._kinds.of_image(self._images[oid])
            if kind is None or unread.schema not in (0, kind.schema):
                yield oid, unread
            else:
                values = {name: unread.values[name] for name in kind.transients if name in unread.values}
                yield oid, TransientValues(values, kind.schema, kind)

    def outdated_transients(self) -> list[int]:
        """The objects whose transient fields wait for `take_converted`, in order."""
        return sorted(
            oid
            for oid, unread in self._unread_transients.items()
            if (kind := self._kinds.of_image(self._images[oid])) is not None and unread.need_conversion(kind)
        )

    def take_converted(self, oid: int) -> Conversion | None:
        """Convert an object's waiting values, for the caller to apply; None if the object cannot be read."""
        image = self._images[oid]
        kind = self._kinds.of_image(image)
        assert kind is not None
        try:
            conversion = convert(kind, image, self._unread_transients[oid])
        except (PluginLoadError, DamagedObject):
            return None  # the next callback that gets the object fails with the reason
        del self._unread_transients[oid]
        return conversion

    def drop_live(self) -> None:
        """Free the live objects that have no transient fields; they are reloaded on demand.

        Must not be called during a callback.
        """
        for oid in [oid for oid, live in self._live.items() if not self._has_transients(live)]:
            del self._live[oid]

    def _has_transients(self, live: Object) -> bool:
        kind = self._kinds.by_class.get(type(live))
        return kind is not None and bool(kind.transients)

    def transients(self) -> Iterator[tuple[int, dict[str, Any]]]:
        """Yield the id of each live object that has transient fields, with a copy of them."""
        for oid, live in self._live.items():
            kind = self._kinds.by_class.get(type(live))
            if kind is not None and kind.transients:
                yield oid, {name: copied(live.__dict__[name]) for name in kind.transients}

    def transients_of(self, oid: int) -> tuple[Object, dict[str, Any]] | None:
        """Return a live object and its transient fields, without copying, or None if it has none."""
        live = self._live.get(oid)
        kind = self._kinds.by_class.get(type(live)) if live is not None else None
        if live is None or kind is None or not kind.transients:
            return None
        attributes = live.__dict__
        return live, {name: attributes[name] for name in kind.transients}

    def has_default_transients(self, oid: int) -> bool:
        """Whether all transient fields of a live object have their defaults, so that it needs no snapshot."""
        live = self._live[oid]
        kind = self._kinds.by_class[type(live)]
        if live._invisible is not None and not live._invisible.fields.keys().isdisjoint(kind.transients):
            return False  # without a snapshot, the value from when the field was stored would return
        return all(live.__dict__[name] == kind.fields[name].default for name in kind.transients)

    def schema_of(self, live: Object) -> int:
        """The schema of a live object, which may be newer than that of its image."""
        return self._kinds.by_class[type(live)].schema

    def reset_transients(self) -> None:
        """Reset all transient fields to their defaults. Must not be called during a callback."""
        for oid in [oid for oid, live in self._live.items() if self._has_transients(live)]:
            del self._live[oid]
        self._unread_transients.clear()
        self.unsaved_transients.clear()
        self.unsaved_entries.clear()

    def restore_later(self, oid: int, transients: TransientValues) -> None:
        """Set an object's transient fields when it is next read. Must not be called during a callback."""
        if oid in self._images:
            self._live.pop(oid, None)
            self._unread_transients[oid] = transients

    def restore_transients(self, oid: int, values: Mapping[str, Any]) -> dict[str, str]:
        """Set an object's transient fields. Returns those that no longer fit its kind, with the reason."""
        misfits: dict[str, str] = {}
        try:
            live = self.live(oid)
        except Exception:  # a migration may raise anything; the next callback that gets the object fails
            return misfits
        kind = self._kinds.by_class.get(type(live)) if live is not None else None
        if live is None or kind is None:
            return misfits
        for name in kind.transients:
            if name in values:
                try:
                    live.__dict__[name], discarded_keys = kind.fields[name].adapted(copied(values[name]))
                    live._baselines.pop(name, None)
                    if not discarded_keys:
                        continue
                except MISFIT_ERRORS as error:
                    misfits[name] = str(error)
                # Otherwise the snapshot would bring the lost values back after a rollback and a crash.
                self.transients_changed(oid, {name: None})
        return misfits

    def live(self, oid: int) -> Object | None:
        """The live object, read from its image if needed; PluginLoadError if it cannot be read.

        An object of a plugin that is not attached is a plain `Object` without fields.
        """
        live = self._live.get(oid)
        if live is not None:
            return live
        image = self._images.get(oid)
        if image is None or image.kind.startswith(SYSTEM):
            return None
        kind = self._kinds.of_image(image) or _unknown_kind(image)
        live = kind.load(image)
        self._live[oid] = live
        if self._unread_transients and oid in self._unread_transients and kind.plugin:
            self.restore_transients(oid, self._unread_transients.pop(oid).values)
        return live

    # --- finding ---

    def of_kind(self, kind: Kind, partition: int) -> set[int]:
        """The ids of a partition's objects of a kind."""
        oids = self._of_kind.get(kind.name, {}).get(partition, set())
        if kind.name != self._kinds.user or kind.name == "user":
            return oids
        return oids | self._of_kind.get("user", {}).get(partition, set())

    def ids_in(self, kind: str, partition: int) -> list[int]:
        """The ids of a partition's objects that are stored as this kind, in order."""
        return sorted(self._of_kind.get(kind, {}).get(partition, ()))

    def partitions(self, kind: str) -> list[int]:
        """The partitions that have objects of a kind, in order."""
        return sorted(self._of_kind.get(kind, ()))

    def schemas(self) -> dict[str, set[int]]:
        """The schemas in which objects of each plugin kind are stored."""
        return {kind: set(counts) for kind, counts in self._schemas.items() if counts}

    def counts(self) -> dict[str, dict[int, int]]:
        """How many objects of each plugin kind are stored in each schema."""
        return {kind: dict(counts) for kind, counts in sorted(self._schemas.items()) if counts}

    def samples(self, limit: int | None) -> Iterator[Image]:
        """Yield up to `limit` undamaged objects of each plugin kind and schema, or all if it is None."""
        for kind, counts in self._schemas.items():
            missing = {
                schema: count if limit is None else min(count, limit) for schema, count in counts.items()
            }
            for image in map(self._images.__getitem__, self._ids((kind,))):
                if not missing:
                    break
                if image.schema in missing and not self.is_damaged(image.oid):
                    missing[image.schema] -= 1
                    if not missing[image.schema]:
                        del missing[image.schema]
                    yield image

    # --- indexes ---

    def index(self, kind: Kind) -> KindIndex:
        """The index of a bound kind."""
        return self._indexes[kind.cls]

    def read_indexes(self, kinds: Kinds, count: int) -> bool:
        """Index up to `count` more objects of these kinds, ahead of `bind`. Returns whether any remain."""
        for kind in kinds.indexed():
            index = self._indexes[kind.cls] = self._index_of(kind, kinds)
            if index.read(count):
                return True
        return False

    def drop_unused_indexes(self) -> None:
        """Drop the indexes of kinds that are not bound."""
        self._indexes = {kind.cls: self._index_of(kind, self._kinds) for kind in self._kinds.indexed()}

    def _index_of(self, kind: Kind, kinds: Kinds) -> KindIndex:
        stored_as = (kind.name, USER) if kind.name == kinds.user else (kind.name,)
        index = self._indexes.get(kind.cls)
        if index is None or index.stored_as != stored_as:
            return KindIndex(kind, stored_as, self._images.get, self._ids(stored_as))
        index.kind = kind
        return index

    def _ids(self, kinds: Iterable[str]) -> Iterator[int]:
        for name in kinds:
            for ids in self._of_kind.get(name, {}).values():
                yield from ids

    # --- ids ---

    def allocate(self, partition: int, count: int = 1, align: int = 1) -> tuple[int, list[Image]]:
        """Allocate `count` consecutive local ids, the first a multiple of `align`.

        Returns the first, and the images (none or one) that must be written to the log before it is used.
        """
        id_range = self._id_ranges.get(partition)
        if id_range is None:
            id_range = self._id_ranges[partition] = self._read_id_range(partition)
        first = -(-id_range.next // align) * align
        images = []
        if first + count > id_range.end:
            end = max(id_range.end + ID_RANGE, first + count)
            if end > FIRST_NAMED_LOCAL:
                raise OverflowError(f"partition {partition} has no free ids")
            image = Image(object_id(partition, 0), COUNTER, 1, msgpack.packb({"end": end}))
            self.update(image)
            id_range.end = end
            images.append(image)
        id_range.next = first + count
        return first, images

    def _read_id_range(self, partition: int) -> IdRange:
        image = self._images.get(object_id(partition, 0))
        if image is None or image.data is None:
            return IdRange(FIRST_LOCAL, FIRST_LOCAL)
        # Skip the rest of the reserved range, because the log does not record how much of it was used.
        try:
            end = int(read_fields(image)["end"])
        except DamagedObject:
            # The reserved ranges are unknown too: skip half of the ids above the highest one in use.
            used = (ids for partitions in self._of_kind.values() for ids in partitions.get(partition, ()))
            last = max(local for local in map(local_of, used) if local < FIRST_NAMED_LOCAL)
            end = (max(last, FIRST_LOCAL) + FIRST_NAMED_LOCAL) // 2
        return IdRange(end, end)

    def mark_ids(self, partition: int) -> tuple[IdRange | None, Image | None]:
        """Save the state of a partition's id allocation, for `reset_ids`."""
        id_range = self._id_ranges.get(partition)
        saved = IdRange(id_range.next, id_range.end) if id_range else None
        return saved, self._images.get(object_id(partition, 0))

    def reset_ids(self, partition: int, mark: tuple[IdRange | None, Image | None]) -> None:
        """Free the ids that were allocated since the mark; none of them may have been used."""
        id_range, image = mark
        if id_range is None:
            self._id_ranges.pop(partition, None)
        else:
            self._id_ranges[partition] = id_range
        if image is not None:
            self.update(image)
            return
        # The time limit may have interrupted the reservation of the range: remove all of it.
        oid = object_id(partition, 0)
        self.size -= self.size_of(oid)
        self._images.pop(oid, None)
        self._unlist(Image(oid, COUNTER, 1, None))

    # --- invariants ---

    def check_invariants(self) -> None:
        """Assert that the id tables, indexes and live objects agree with the images."""
        assert self.size == sum(map(self.size_of, self._images))
        listed = {oid for partitions in self._of_kind.values() for ids in partitions.values() for oid in ids}
        assert listed == set(self._images)
        stored = Counter((image.kind, image.schema) for image in self if not image.kind.startswith(SYSTEM))
        assert stored == Counter(
            {(k, s): n for k, counts in self._schemas.items() for s, n in counts.items()}
        )
        for kind, partitions in self._of_kind.items():
            for partition, ids in partitions.items():
                assert ids, (kind, partition)
                for oid in ids:
                    assert self._images[oid].kind == kind and partition_of(oid) == partition
        for index in self._indexes.values():
            index.check_invariants(self._ids(index.stored_as))
        for partition, id_range in self._id_ranges.items():
            assert FIRST_LOCAL <= id_range.next <= id_range.end, partition
        for oid, live in self._live.items():
            self._check_live(live, self._images[oid])

    def _check_live(self, live: Object, image: Image) -> None:
        kind = self._kinds.of_image(image) or _unknown_kind(image)
        assert image.data is not None and live._oid == image.oid
        fresh = kind.load(image)
        for name in kind.stored:
            value, stored = live.__dict__[name], fresh.__dict__[name]
            assert value == stored and (not isinstance(value, dict) or list(value) == list(stored)), (
                f"{kind.name} {live.oid:016x} was changed outside a callback: {name} is {value!r}, stored is "
                f"{stored!r}; keep a Ref between callbacks, not the object"
            )
        actual, expected = (
            state._invisible.values() if state._invisible else None for state in (live, fresh)
        )
        assert actual == expected, (
            f"{kind.name} {live.oid:016x}: invisible is {actual!r}, stored is {expected!r}"
        )


def describe_reset(kind: str, field: str, reason: str) -> str:
    """The incident message for a transient field that has lost its values."""
    return (
        f"{kind}: the field {field!r} was reset to its default, because its values do not fit any more: "
        f"{reason}"
    )


def _unknown_kind(image: Image) -> Kind:
    return Kind(name=image.kind, cls=Object, schema=image.schema, plugin="", fields={})


def _partitions(tables: list[dict[int, set[int]]], after: int) -> list[int]:
    """The partitions in these tables that can have ids above `after`, in order."""
    first = partition_of(max(after, 0))
    return sorted({number for partitions in tables for number in partitions if number >= first})


def add_entries(known: Entries, more: Entries) -> None:
    """Merge `more` into `known`."""
    for name, entries in more.items():
        if entries is None:
            known[name] = None
        elif (before := known.setdefault(name, set())) is not None:
            before.update(entries)
