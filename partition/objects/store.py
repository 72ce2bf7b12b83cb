"""All objects of one partition group in memory: their images, and the live objects that callbacks use.

An *image* is the packed, stored form of an object. A *live object* is an instance of the plugin's class,
which is loaded from the image on demand, and dropped when it is idle. Its transient fields come from a
*snapshot*; see `partition.kernel.transients`.

Invariants:

* A live object has the values of its image, and is dropped when another image replaces that one.
* An id is never used twice: the log has an image that reserves a range of ids before any of them is used.
* System objects (kinds `cs.…`) never become live.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Protocol
from weakref import proxy

import msgpack
from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import ID_RANGE
from connserver.protocol.ids import FIRST_NAMED_LOCAL, LOCALS, local_of, object_id, partition_of
from connserver.protocol.objects import Object, copied
from partition.objects.columns import Rows
from partition.objects.conversion import Conversion, TransientValues, convert
from partition.objects.due_times import DueTimes
from partition.objects.image_tables import ImageSnapshot, ImageTables
from partition.objects.indexes import KindIndex
from partition.objects.kinds import MISFIT_ERRORS, SYSTEM, TIMER, TRANSIENT, USER, Kind, Kinds
from partition.objects.shared_change import SharedChange
from partition.objects.stored_form import DamagedObject, are_whole, is_whole, read_fields

Entries = dict[str, set[Any] | None]
"""The map entries that may have changed: field → their keys, or None for the whole field."""

COUNTER = "cs.ids"
"""The kind of the object with local id 0 in each partition, which records the end of the reserved ids."""

MIN_BATCH_OBJECTS = 4
LOAD_BATCH_OBJECTS = 1_000
LOAD_BATCH_BYTES = 1 << 20
"""Small images are checked and added in batches, because the work per object dominates a worker's start."""

IDLE_OBJECT_BYTES = 64 << 10
"""A larger object stays live when it is idle, because players would notice the time that loading it takes."""

SAMPLED_LIVE_OBJECTS = 4_096
"""How many of the most recent live objects are considered for a sample."""

FIRST_LOCAL = 1 << 20
"""The first local id that is allocated. Lower ones are reserved for system objects with fixed ids."""


class IdRange(Struct):
    """The ids of a partition: `next` is the first free one, and those below `end` are reserved in the log."""

    next: int
    end: int


class Snapshots(Protocol):
    """The saved transient fields of a primary's objects."""

    too_large: set[int]
    """The objects whose transient fields cannot be saved."""
    is_converting: bool
    """Whether any partition still needs `open`."""

    def open(self, partition: int) -> None:
        """Convert a partition's snapshots for the bound kinds. Must not be called during a callback."""

    def values_of(self, oid: int) -> TransientValues | None:
        """Return the saved fields of an object, if it has any."""


class Store:
    """The images, live objects, ids and indexes of a group."""

    def __init__(self) -> None:
        self._images = ImageTables()
        # A reference cycle would never be freed, because a worker freezes the garbage collector's objects.
        self._images.on_pack = partial(Store._on_pack, proxy(self))
        self.due_times = DueTimes(self._images)
        self._live: dict[int, Object] = {}
        self._idle: set[int] = set()
        """The live objects that have not been used since `mark_idle`."""
        self._id_ranges: dict[int, IdRange] = {}
        self._indexes: list[KindIndex] = []
        """The indexes of the bound kinds, and those that are being built for the next ones."""
        self._bound_indexes: dict[type[Object], KindIndex] = {}
        self._kinds = Kinds()
        self.snapshots: Snapshots | None = None
        """None on a backup."""
        self._unread_transients: dict[int, TransientValues] = {}
        """Transient fields that take precedence over the snapshots of objects that are not live."""
        self.reset_fields: dict[tuple[str, str], str] = {}
        """(kind, field) → why its transient values did not fit. The reader removes them."""
        self._retired: list[dict[int, Object]] = []
        """Former live objects, which `drop_idle` frees gradually."""
        self.unsaved_transients: defaultdict[int, set[int]] = defaultdict(set)
        """Objects whose transient fields may have changed since their snapshot, by partition."""
        self.unsaved_entries: dict[int, Entries] = {}
        """The unsaved entries of each object whose snapshot is split into parts."""
        self.changed_fast: dict[int, Entries] = {}
        """Objects whose fast fields may have changed since they were last sent, with the affected entries."""
        self.changed_entities: dict[int, Object] = {}
        """The objects of tracked kinds that were changed, created or deleted. The reader removes them."""
        self.changed_visible: defaultdict[int, set[str]] = defaultdict(set)
        """For `changed_entities`, at least the `Kind.visible` fields that differ."""
        self.lent: dict[int, bool] = {}
        """The objects that are lent to transactions → whether handlers of that entity have been deferred."""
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
        return iter(self.snapshot())

    def __contains__(self, oid: int) -> bool:
        return oid in self._live or oid in self._images

    @property
    def size(self) -> int:
        """The total size of all images, in bytes."""
        return self._images.size

    def fast_changed(self, oid: int, entries: Entries) -> None:
        """Record that clients must be sent the changes in these entries of fast fields."""
        add_entries(self.changed_fast.setdefault(oid, {}), entries)

    def set_transient(self, oid: int, name: str, value: object) -> None:
        """Set one of the server's transient fields between transactions, unless the object is gone."""
        live = self._live.get(oid)
        if live is None:
            live = self.live(oid)
        if live is not None and live.__dict__[name] != value:
            live.__dict__[name] = value
            self.unsaved_transients[oid >> 48].add(oid)
            if oid in self.unsaved_entries:
                self.unsaved_entries[oid][name] = None

    def transients_changed(self, oid: int, entries: Entries) -> None:
        """Record that a transaction has changed these transient fields, which include fast ones.

        `entries` may name a key whose value is the same as before, or that the map never had. A key that was
        removed and added again is now at the end of its map.
        """
        self.unsaved_transients[oid >> 48].add(oid)
        if oid in self.unsaved_entries:
            add_entries(self.unsaved_entries[oid], entries)

    # --- images ---

    def load(self, images: Iterable[Image]) -> None:
        """Add images from the archive or a snapshot, which has at most one for each object."""
        remaining = iter(images)
        while batch := list(islice(remaining, LOAD_BATCH_OBJECTS)):
            self.receive_all(batch)

    def add_column(self, kind: str, schema: int, block: int, tables: Mapping[int, Rows]) -> None:
        """Add undamaged objects to a store that is not in use yet; see `ImageTables.add_column`."""
        self._images.add_column(kind, schema, block, tables)

    def allow_growth(self, memory: float) -> None:
        """See `ImageTables.allow_growth`."""
        self._images.allow_growth(memory)

    def pack_excess(self) -> None:
        """See `ImageTables.pack_excess`. A pass that only reads calls this, or it would unpack everything."""
        self._images.pack_excess()

    def pack_idle(self, count: int) -> bool:
        """Pack about `count` objects of idle partitions, and return whether more remain."""
        return self._images.pack_idle(count)

    @property
    def unpacked_bytes(self) -> int:
        """The size of the packed tables that have been unpacked since `mark_idle`."""
        return self._images.unpacked_bytes

    def _on_pack(self, kind: str, schema: int, partition: int, rows: Rows) -> None:
        if kind == TIMER:
            self.due_times.on_pack(partition, rows)
        for index in self._indexes:
            if kind in index.stored_as:
                index.on_pack(kind, schema, partition, rows)

    def image(self, oid: int) -> Image | None:
        """The image of an object or system object."""
        return self._images.get(oid)

    def size_of(self, oid: int) -> int:
        """Bytes in the image of an object; 0 if it does not exist."""
        return self._images.size_of(oid)

    def images(self, kind: str = "") -> Iterator[Image]:
        """All images, or those of a kind, in the order of their ids."""
        images = chain.from_iterable(map(self._images.images, [kind] if kind else self._images.kinds()))
        return iter(sorted(images, key=attrgetter("oid")))

    def scan(self, kind: str) -> tuple[Iterator[int], Iterator[bytes]]:
        """The ids and the data of a kind, unsorted and so much faster than `images`. They must not change."""
        return self._images.rows(kind)

    def snapshot(self) -> ImageSnapshot:
        """Return all images as they are now. This is fast even for millions of them."""
        return self._images.snapshot()

    def page(self, kind: str, after: int, count: int) -> list[Image]:
        """Return the first `count` images of a kind with ids above `after`. "" means all plugin kinds."""
        return self._images.page([kind] if kind else self._plugin_kinds(), after, count)

    def batches(self, kind: str, after: int) -> Iterator[list[Image]]:
        """Yield the images of a kind with ids above `after`, in batches. "" means all plugin kinds.

        The caller can stop, and resume later after the last id that it received. Resuming is free because the
        scan is cached, so it may miss objects that were created in the meantime.
        """
        if self._scan is None or self._scan[:2] != (kind, after):
            self._scan = kind, after, self._images.batches([kind] if kind else self._plugin_kinds(), after)
        batches = self._scan[2]
        for images in batches:
            self._scan = kind, images[-1].oid, batches
            yield images
        self._scan = None

    def _plugin_kinds(self) -> list[str]:
        return [kind for kind in self._images.kinds() if not kind.startswith(SYSTEM)]

    def fixed(self, partition: int) -> list[Image]:
        """Return the system objects of a partition that have fixed ids rather than allocated ones."""
        kinds = [kind for kind in self._images.kinds() if kind.startswith(SYSTEM)]
        oids = self._images.ids_in(kinds, partition)
        return [self._images[oid] for oid in sorted(oids) if 0 < local_of(oid) < FIRST_LOCAL]

    def keep(self, first: int, last: int) -> ImageSnapshot:
        """Remove and return the objects outside this range of partitions, which a split has given away.

        Players wait for this, so the indexes free their memory later, in `trim_indexes`.
        """
        removed = self._images.keep(first, last)
        if removed:
            low, high = object_id(first, 0), object_id(last, LOCALS - 1)
            for by_id in (self._live, self._unread_transients, self._suspect_images):
                for oid in [oid for oid in by_id if not low <= oid <= high]:
                    del by_id[oid]
            self._id_ranges = {
                number: ids for number, ids in self._id_ranges.items() if first <= number <= last
            }
            for index in self._indexes:
                index.keep(first, last)
        return removed

    def receive(self, image: Image) -> None:
        """Set an image from another process. A damaged image is kept unchanged and marked as suspect."""
        self.put(image)
        if image.data is not None and not is_whole(image.data):
            self._suspect_images[image.oid] = None

    def receive_all(self, images: list[Image]) -> None:
        """Like `receive`, for the images of different objects."""
        if len(images) < MIN_BATCH_OBJECTS or not _are_small_and_whole(images):
            for image in images:
                self.receive(image)
        elif self._has_only_images():
            self._images.put(images)
        else:
            self.put_snapshots([image for image in images if image.kind == TRANSIENT])
            for image in images:
                if image.kind != TRANSIENT:
                    self.put(image)

    def _has_only_images(self) -> bool:
        """Whether nothing else must follow a change of an image, as in most backups."""
        return self.previous_images is None and not (
            self._indexes or self._live or self._unread_transients or self._id_ranges or self._suspect_images
        )

    def put_snapshots(self, images: Collection[Image]) -> None:
        """Like `put`, for snapshots of transient fields, which are never live, indexed or in the history."""
        if self._suspect_images:
            for image in images:
                self._suspect_images.pop(image.oid, None)
        self._images.put(images)

    def snapshots_in(self, partition: int) -> Mapping[int, bytes]:
        """The data of a partition's snapshots of transient fields by id, until the next change."""
        return self._images.table(TRANSIENT, 1, partition)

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
        self._live.pop(image.oid, None)
        self.update(image)
        if image.kind == COUNTER:
            self._id_ranges.pop(partition_of(image.oid), None)

    def overwrite(self, image: Image) -> Object | None:
        """Like `put`, but keep the object's transient fields. Returns its former live object, if any."""
        live, state = self._live.get(image.oid), self.transients_of(image.oid)
        self.put(image)
        if state is not None:
            self.restore_transients(image.oid, state[1])
            if image.oid not in self._live:  # these plugins cannot read the new image
                self.restore_later(image.oid, TransientValues(state[1], self.schema_of(state[0])))
        return live

    @contextmanager
    def unlocked(self, oids: Iterable[int]) -> Iterator[None]:
        """Let the block change these lent objects, on behalf of their borrower."""
        lent = {oid: self.lent.pop(oid) for oid in oids}
        try:
            yield
        finally:
            self.lent |= lent

    def update(self, image: Image, live: Object | None = None) -> None:
        """Set an object's image without dropping its live object. `live` is the source of the image."""
        oid = image.oid
        if self._suspect_images:
            self._suspect_images.pop(oid, None)
        replaced: list[Image] | None = [] if self._indexes or self.previous_images is not None else None
        self._images.put((image,), replaced)
        former = replaced[0] if replaced else None
        if self.previous_images is not None and (image.kind == TIMER or not image.kind.startswith(SYSTEM)):
            self.previous_images.setdefault(oid, former)
        if image.data is None:
            self._live.pop(oid, None)
            self._unread_transients.pop(oid, None)
        elif live is not None:
            self._live[oid] = live
        for index in self._indexes:
            if image.kind in index.stored_as or (former is not None and former.kind in index.stored_as):
                index.update(former, image, live)

    # --- live objects ---

    def bind(self, kinds: Kinds) -> None:
        """Switch to these kinds. Objects are reloaded from their images, and keep their transient fields.

        Indexes that still fit are kept. Values that need a conversion are left for `outdated_transients` and
        `take_converted`.
        """
        if kinds is self._kinds:
            return
        self._retire_saved_entities()
        carried_over = dict(self._transients_to_keep(kinds))
        # Players wait for this, so objects that have no transient values to check or save are loaded later.
        with_values = [
            oid
            for oid in sorted(carried_over.keys() & self._live.keys())
            if not (self._has_transients(self._live[oid]) and self._is_plain(oid))
        ]
        self._kinds = kinds
        self._suspect_images = dict.fromkeys(self._suspect_images)
        self._live.clear()
        self.drop_unused_indexes()
        self._unread_transients = carried_over
        for oid in with_values:
            kind = kinds.of_image(self._images[oid])
            if kind is not None and not carried_over[oid].need_conversion(kind):
                self.load_with(oid, carried_over[oid].values)

    def _retire_saved_entities(self) -> None:
        """Drop the entities that their snapshots can restore. Most were loaded only for a zone's timer."""
        if self.snapshots is not None and (tracked := self._kinds.tracked):
            former = self._live
            kept = [oid for oid, live in former.items() if type(live) not in tracked]
            kept += chain(self.unsaved_entries, self.snapshots.too_large, *self.unsaved_transients.values())
            self._live = {oid: former.pop(oid) for oid in kept if oid in former}
            self._retired.append(former)

    def _transients_to_keep(self, kinds: Kinds) -> Iterator[tuple[int, TransientValues]]:
        for oid, unread in self._unread_transients.items():
            yield oid, unread.as_read_by(self._kinds.of_image(self._images[oid]))
        for oid, live in self._live.items():
            if (former := self._kinds.by_class.get(type(live))) is None:
                continue
            kind = kinds.by_name.get(former.name)
            if former.transients or (kind is not None and kind.transients):  # a stored field may have moved
                values = _transient_values(live, former)
                if kind is None or not (values.are_defaults(kind) and self._is_plain(oid)):
                    yield oid, values

    def sample_transients(self, limit: int | None) -> Iterator[tuple[int, TransientValues]]:
        """Yield the transient fields of up to `limit` objects of each kind, or of all if it is None.

        Objects in use come first, and those with only defaults are left out. The values are not copied.
        """
        recent = defaultdict(list)
        in_use = chain(chain.from_iterable(self.unsaved_transients.values()), reversed(self._live))
        for oid in islice(in_use, SAMPLED_LIVE_OBJECTS):
            recent[type(self._live.get(oid))].append(oid)
        for kind in self._kinds.by_class.values():
            if kind.transients:
                images = chain.from_iterable(map(self._images.images, _stored_as(kind, self._kinds)))
                oids = dict.fromkeys([*recent[kind.cls], *(image.oid for image in islice(images, limit))])
                yield from islice(self._changed_transients(kind, oids), limit)

    def _changed_transients(self, kind: Kind, oids: Iterable[int]) -> Iterator[tuple[int, TransientValues]]:
        for oid in oids:
            live = self._live.get(oid)
            values = self._saved_values(oid) if live is None else _transient_values(live, kind)
            if values is not None and not (values := values.as_read_by(kind)).are_defaults(kind):
                yield oid, values

    def _saved_values(self, oid: int) -> TransientValues | None:
        unread = self._unread_transients.get(oid)
        return self.snapshots.values_of(oid) if unread is None and self.snapshots is not None else unread

    def supersedes_snapshot(self, oid: int) -> bool:
        """Whether an object's transient fields are in memory, where they may be newer than its snapshot."""
        return oid in self._live or oid in self._unread_transients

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

    @property
    def live_count(self) -> int:
        """The number of live objects."""
        return len(self._live)

    def mark_idle(self) -> None:
        """Count all live objects and partitions as idle until they are next used."""
        self._idle = set(self._live)
        self._images.mark_idle()

    def drop_idle(self, count: int) -> bool:
        """Drop up to `count` idle live objects, and return whether more remain. Not during a callback."""
        if self._retired:
            retired = self._retired[-1]
            for _ in range(min(count, len(retired))):
                retired.popitem()
            if not retired:
                self._retired.pop()
            return True
        if not self._idle:
            return False
        for _ in range(min(count, len(self._idle))):
            oid = self._idle.pop()
            if (
                oid in self._live
                and not self._images.is_larger(oid, IDLE_OBJECT_BYTES)
                and self._can_drop(oid)
            ):
                del self._live[oid]
        if not self._idle:
            self._live = dict(self._live)  # a dictionary never shrinks by itself
        return bool(self._idle)

    def drop_live(self) -> None:
        """Drop all live objects that can be loaded again. Must not be called during a callback."""
        self._retired.clear()
        for oid in list(filter(self._can_drop, self._live)):
            del self._live[oid]

    def _can_drop(self, oid: int) -> bool:
        """Whether a live object can be loaded again as it is."""
        if self.snapshots is None or oid in self.lent:  # a write-back reports changes of the live object
            return self._is_plain(oid)
        return not (self._is_unsaved(oid) or oid in self.snapshots.too_large)

    def _is_unsaved(self, oid: int) -> bool:
        return oid in self.unsaved_transients.get(oid >> 48, ()) or oid in self.unsaved_entries

    def _is_plain(self, oid: int) -> bool:
        """Whether a live object has no transient values to save or publish."""
        live = self._live[oid]
        kind = self._kinds.by_class.get(type(live))
        if kind is None or not kind.transients:
            return True
        return not (self._is_unsaved(oid) or kind.fast or kind.is_tracked) and self.has_default_transients(
            oid
        )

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

    def values_to_save(self, oids: Iterable[int]) -> Iterator[tuple[int, dict[str, Any], int]]:
        """Yield the id, the fields for a snapshot and the schema of each live object with such fields."""
        lives, kinds = self._live, self._kinds.by_class
        for oid in oids:
            live = lives.get(oid)
            if live is not None and (kind := kinds.get(type(live))) is not None and kind.transients:
                attributes, values = live.__dict__, {}
                for name in kind.always_saved:
                    values[name] = attributes[name]
                for name in kind.saved_if_set:
                    if attributes[name]:
                        values[name] = attributes[name]
                yield oid, values, kind.schema

    def has_default_transients(self, oid: int) -> bool:
        """Whether all transient fields of a live object have their defaults, so that it needs no snapshot."""
        live = self._live[oid]
        kind = self._kinds.by_class[type(live)]
        for name in kind.transients:
            if live.__dict__[name] != kind.fields[name].default:
                return False
        # Without a snapshot, the value from when a field was stored would return.
        return live._invisible is None or live._invisible.fields.keys().isdisjoint(kind.transients)

    def schema_of(self, live: Object) -> int:
        """The schema of a live object, which may be newer than that of its image."""
        return self._kinds.by_class[type(live)].schema

    def reset_transients(self, snapshots: Snapshots | None) -> None:
        """Reset all transient fields to these snapshots, or else to their defaults. Not during a callback."""
        classes = {cls for cls, kind in self._kinds.by_class.items() if kind.transients}
        if classes and (former := self._live):
            self._live = {oid: live for oid, live in former.items() if type(live) not in classes}
            self._retired.append(former)
        self._unread_transients.clear()
        self.unsaved_transients.clear()
        self.unsaved_entries.clear()
        self.snapshots = snapshots

    def unload(self, oid: int) -> None:
        """Let an object get its transient fields from its snapshot. Must not be called during a callback."""
        self._live.pop(oid, None)
        self._unread_transients.pop(oid, None)

    def restore_later(self, oid: int, transients: TransientValues) -> None:
        """Set an object's transient fields when it is next read. Must not be called during a callback."""
        if oid in self._images:
            self._live.pop(oid, None)
            self._unread_transients[oid] = transients

    def restore_transients(self, oid: int, values: Mapping[str, Any]) -> None:
        """Set some of an object's transient fields. Mismatched fields are added to `reset_fields`."""
        try:
            live = self.live(oid)
        except Exception:  # a migration may raise anything; the next callback that gets the object fails
            return
        if live is not None and (kind := self._kinds.by_class.get(type(live))) is not None:
            self._restore(live, kind, values)

    def load_with(self, oid: int, values: Mapping[str, Any]) -> None:
        """Load an object with these transient fields in place of its snapshot, if it can be read."""
        image = self._images[oid]
        with suppress(Exception):  # a migration may raise anything
            self._load(image, self._kinds.of_image(image) or _unknown_kind(image), values)

    def _restore(self, live: Object, kind: Kind, values: Mapping[str, Any]) -> None:
        attributes, checks = live.__dict__, kind.scalar_checks
        for name in kind.transients:
            if name in values:
                value = values[name]
                try:
                    if name in checks:
                        checks[name](value)
                        attributes[name] = value
                        continue
                    attributes[name], discarded_keys = kind.fields[name].adapted(copied(value))
                    live._baselines.pop(name, None)
                    if not discarded_keys:
                        continue
                except MISFIT_ERRORS as error:
                    self.reset_fields[kind.name, name] = str(error)
                # Otherwise the snapshot would bring the lost values back after a rollback and a crash.
                self.transients_changed(live._oid, {name: None})
        if kind.after_restore is not None:
            kind.after_restore(live)

    def live(self, oid: int) -> Object | None:
        """The live object, read from its image if needed; PluginLoadError if it cannot be read.

        An object of a plugin that is not attached is a plain `Object` without fields.
        """
        live = self._live.get(oid)
        if live is not None:
            if self._idle:
                self._idle.discard(oid)
            return live
        if self.snapshots is not None and self.snapshots.is_converting:
            self.snapshots.open(oid >> 48)
            if oid in self._live:
                return self._live[oid]
        image = self._images.get(oid)
        if image is None or image.kind.startswith(SYSTEM):
            return None
        kind = self._kinds.of_image(image) or _unknown_kind(image)
        saved = self._saved_values(oid) if kind.transients else None
        return self._load(image, kind, None if saved is None else saved.values)

    def _load(self, image: Image, kind: Kind, transients: Mapping[str, Any] | None) -> Object:
        live = kind.load(image)
        if transients is not None:
            self._restore(live, kind, transients)
        # Only now, because a callback's time limit may interrupt the loading.
        self._live[image.oid] = live
        if kind.plugin:
            self._unread_transients.pop(image.oid, None)
        return live

    def is_live(self, oid: int, instance: Object) -> bool:
        """Whether an instance is still the live object, which has been neither deleted nor replaced."""
        return self._live.get(oid) is instance

    # --- finding ---

    def of_kind(self, kind: Kind, partition: int) -> Set[int]:
        """The ids of a partition's objects of a kind. The result is valid until the next change."""
        return self._images.ids_in(_stored_as(kind, self._kinds), partition)

    def ids_in(self, kind: str, partition: int) -> list[int]:
        """The ids of a partition's objects that are stored as this kind, in order."""
        return sorted(self._images.ids_in([kind], partition))

    def ids_among(self, kind: str, ids: range) -> list[int]:
        """Those of some ids in one partition whose objects are stored as this kind, in order."""
        stored = self._images.ids_in([kind], partition_of(ids.start))
        return list(filter(stored.__contains__, ids)) if stored else []

    def partitions(self, kind: str) -> list[int]:
        """The partitions that have objects of a kind, in order."""
        return self._images.partitions([kind])

    def count(self, kind: str) -> int:
        """The number of objects that are stored as this kind."""
        return sum(self._images.counts(kind).values())

    def schemas(self) -> dict[str, set[int]]:
        """The schemas in which objects of each plugin kind are stored."""
        return {kind: set(self._images.counts(kind)) for kind in self._plugin_kinds()}

    def counts(self) -> dict[str, dict[int, int]]:
        """How many objects of each plugin kind are stored in each schema."""
        return {kind: self._images.counts(kind) for kind in sorted(self._plugin_kinds())}

    def samples(self, limit: int | None) -> Iterator[Image]:
        """Yield up to `limit` undamaged objects of each plugin kind and schema, or all if it is None."""
        for kind in self._plugin_kinds():
            for schema in self._images.counts(kind):
                images = self._images.images(kind, schema)
                yield from islice((image for image in images if not self.is_damaged(image.oid)), limit)

    # --- indexes ---

    def index(self, kind: Kind) -> KindIndex:
        """The index of a bound kind."""
        return self._bound_indexes[kind.cls]

    def read_indexes(self, kinds: Kinds, count: int) -> bool:
        """Index up to `count` more objects of these kinds, ahead of `bind`. Returns whether any remain."""
        return any(self._index_of(kind, kinds).build(count) for kind in kinds.indexed())

    def drop_unused_indexes(self) -> None:
        """Drop the indexes of kinds that are not bound."""
        self._bound_indexes = {}
        for kind in self._kinds.indexed():
            index = self._bound_indexes[kind.cls] = self._index_of(kind, self._kinds)
            index.kind = kind
        self._indexes = list(self._bound_indexes.values())

    def _index_of(self, kind: Kind, kinds: Kinds) -> KindIndex:
        """Return the index for a kind. A reload keeps it if possible, because building one takes long."""
        stored_as = _stored_as(kind, kinds)
        fitting = [index for index in self._indexes if index.stored_as == stored_as and index.fits(kind)]
        if not fitting:
            fitting.append(KindIndex(kind, stored_as, self._images))
            self._indexes += fitting
        if kind.name in kinds.searched:
            fitting[0].include_packed()
        return fitting[0]

    def trim_indexes(self, count: int) -> bool:
        """Free up to `count` index entries that `keep` has made obsolete. Returns whether any remain."""
        return any(index.trim(count) for index in self._indexes)

    # --- ids ---

    def allocate(self, partition: int, count: int = 1, align: int = 1) -> tuple[int, list[Image]]:
        """Allocate `count` consecutive local ids, the first a multiple of `align`.

        Returns the first, and the images (none or one) that must be written to the log before it is used.
        """
        first, images = self.take_ids(partition, count, align)
        for image in images:
            self.update(image)
        return first, images

    def take_ids(self, partition: int, count: int = 1, align: int = 1) -> tuple[int, list[Image]]:
        """Like `allocate`, but the caller passes the images to `update`, or else calls `reset_ids`.

        Transactions use this, because the time limit of a callback must not interrupt `update`.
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
            images.append(Image(object_id(partition, 0), COUNTER, 1, msgpack.packb({"end": end})))
            id_range.end = end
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
            used = self._images.ids_in(self._images.kinds(), partition)
            last = max(local for local in map(local_of, used) if local < FIRST_NAMED_LOCAL)
            end = (max(last, FIRST_LOCAL) + FIRST_NAMED_LOCAL) // 2
        return IdRange(end, end)

    def mark_ids(self, partition: int) -> IdRange:
        """Save the state of a partition's id allocation, for `reset_ids`."""
        id_range = self._id_ranges.get(partition)
        return IdRange(id_range.next, id_range.end) if id_range else self._read_id_range(partition)

    def reset_ids(self, partition: int, mark: IdRange) -> None:
        """Free the ids that were allocated since the mark; none of them may have been used."""
        self._id_ranges[partition] = mark

    # --- invariants ---

    def check_invariants(self) -> None:
        """Assert that the indexes and live objects agree with the images."""
        self._images.check_invariants()
        for index in self._indexes:
            index.check_invariants()
        for partition, id_range in self._id_ranges.items():
            assert FIRST_LOCAL <= id_range.next <= id_range.end, partition
        for oid, live in self._live.items():
            self._check_live(live, self._images[oid])

    def check_objects(self, former: Mapping[int, Image | None]) -> None:
        """Like `check_invariants`, for some objects. `former` has an earlier image of each, or None."""
        for oid, earlier in former.items():
            image = self._images.get(oid)
            if oid in self._live:
                assert image is not None, oid
                self._check_live(self._live[oid], image)
            if (known := image or earlier) is not None:
                for index in self._indexes:
                    if known.kind in index.stored_as:
                        index.check_object(oid, earlier)

    def _check_live(self, live: Object, image: Image) -> None:
        kind = self._kinds.of_image(image) or _unknown_kind(image)
        assert image.data is not None and live._oid == image.oid
        fresh = kind.load(image)
        for name in kind.stored:
            value, stored = live.__dict__[name], fresh.__dict__[name]
            assert value == stored and (not isinstance(value, dict) or list(value) == list(stored)), (
                f"{kind.name} {live.oid:016x} was changed outside a callback: {name} is {value!r}, but the "
                f"stored value is {stored!r}; keep a Ref between callbacks, not the object"
            )
        actual, expected = (
            state._invisible.values() if state._invisible else None for state in (live, fresh)
        )
        assert actual == expected, (
            f"{kind.name} {live.oid:016x}: invisible is {actual!r}, stored is {expected!r}"
        )


def _transient_values(live: Object, kind: Kind) -> TransientValues:
    return TransientValues({name: live.__dict__[name] for name in kind.transients}, kind.schema, kind)


def _are_small_and_whole(images: list[Image]) -> bool:
    data = [image.data for image in images if image.data is not None]
    return sum(map(len, data)) <= LOAD_BATCH_BYTES and are_whole(data)


def _unknown_kind(image: Image) -> Kind:
    return Kind(name=image.kind, cls=Object, schema=image.schema, plugin="", fields={})


def _stored_as(kind: Kind, kinds: Kinds) -> tuple[str, ...]:
    """The kinds of the images that are read as this kind."""
    return (kind.name, USER) if kind.name == kinds.user != USER else (kind.name,)


def add_entries(known: Entries, more: Entries) -> None:
    """Merge `more` into `known`."""
    for name, entries in more.items():
        if entries is None:
            known[name] = None
        elif (before := known.setdefault(name, set())) is not None:
            before.update(entries)
