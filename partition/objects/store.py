"""All objects of one partition group in memory: their images, and the live objects that callbacks use.

An *image* is the packed, stored form of an object.

Invariant: a live object has the values of its image, and is dropped when another image replaces that one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Set
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from operator import attrgetter
from typing import TypeVar
from weakref import proxy

from connserver.cluster.messages import Image
from connserver.protocol.ids import LOCALS, local_of, object_id, partition_of
from connserver.protocol.objects import Object
from partition.objects.live_objects import LiveObjects
from partition.objects.schema.conversion import TransientValues
from partition.objects.schema.kinds import SYSTEM, TIMER, TRANSIENT, Kind, Kinds
from partition.objects.search.indexes import KindIndex
from partition.objects.search.search_index import SearchIndex
from partition.objects.shared_change import SharedChange
from partition.objects.stored_form import DamagedObject, are_whole, is_whole, read_fields
from partition.objects.tables.columns import Rows
from partition.objects.tables.due_times import DueTimes
from partition.objects.tables.id_ranges import COUNTER, FIRST_LOCAL, IdRanges
from partition.objects.tables.image_tables import ImageSnapshot, ImageTables

MIN_BATCH_OBJECTS = 4
LOAD_BATCH_OBJECTS = 1_000
LOAD_BATCH_BYTES = 1 << 20
"""Small images are checked and added in batches, because the work per object dominates a worker's start."""

Index = TypeVar("Index", KindIndex, SearchIndex)


class Store(LiveObjects):
    """The images, live objects, ids and indexes of a group."""

    def __init__(self) -> None:
        super().__init__(ImageTables())
        self.ids = IdRanges(self._images)
        # A reference cycle would never be freed, because a worker freezes the garbage collector's objects.
        self._images.on_pack = partial(Store._on_pack, proxy(self))
        self.due_times = DueTimes(self._images)
        self._indexes: list[KindIndex | SearchIndex] = []
        """The indexes of the bound kinds, and those that are being built for the next ones."""
        self._bound_indexes: dict[type[Object], KindIndex] = {}
        self._search_indexes: dict[type[Object], SearchIndex] = {}
        self._dropped_pieces: list[object] = []
        """What is left of search indexes that are no longer used. `trim_indexes` frees it."""
        self.changed_entities: dict[int, Object] = {}
        """The objects of tracked kinds that were changed, created or deleted. The reader removes them."""
        self.changed_visible: defaultdict[int, set[str]] = defaultdict(set)
        """For `changed_entities`, at least the `Kind.visible` fields that differ."""
        self.deleted_users: list[tuple[Object, Image]] = []
        """The deleted users whose deletion handlers have not run yet, each with its last stored image."""
        self.shared_changes: list[SharedChange] = []
        """Changes of objects whose kind has shared fields, since the group last sent them."""
        self.watched: Container[int] = ()
        """The objects that clients watch. All their changes are in `shared_changes`."""
        self.previous_images: dict[int, Image | None] | None = None
        """The previous images of changed plugin objects and timers; None if no history is kept."""
        self._on_put: Callable[[Iterable[Image]], None] | None = None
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

    def bind(self, kinds: Kinds) -> None:
        """Switch to these kinds, and keep the indexes that still fit."""
        if kinds is not self._kinds:
            super().bind(kinds)
            self._suspect_images = dict.fromkeys(self._suspect_images)
            self.drop_unused_indexes()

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
            if kind in index.stored_as and isinstance(index, KindIndex):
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

    def snapshot(self) -> ImageSnapshot:
        """Return all images as they are now. This is fast even for millions of them."""
        return self._images.snapshot()

    def watch(self, on_put: Callable[[Iterable[Image]], None] | None) -> None:
        """Pass all new images and deletions to this function, instead of to the previous one."""
        self._on_put = on_put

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
            self.ids.ranges = {
                number: ids for number, ids in self.ids.ranges.items() if first <= number <= last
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
            self._on_put
            or self._indexes
            or self._live
            or self._unread_transients
            or self.ids.ranges
            or self._suspect_images
        )

    def put_snapshots(self, images: Collection[Image]) -> None:
        """Like `put`, for snapshots of transient fields, which are never live, indexed or in the history."""
        if self._suspect_images:
            for image in images:
                self._suspect_images.pop(image.oid, None)
        self._images.put(images)
        if self._on_put is not None:
            self._on_put(images)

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

    def unreadable(self) -> Iterator[Image]:
        """Yield an example for each kind with intact objects that the plugins are known not to read."""
        for name, kind in self._kinds.by_name.items():
            failed = self._failed_loads.get(name)
            if failed is not None and failed == self.image(failed.oid) and not self.is_damaged(failed.oid):
                yield failed
            elif schemas := self._images.schemas(name).difference(kind.readable_schemas()):
                yield from islice(self._images.images(name, min(schemas)), 1)

    def put(self, image: Image) -> None:
        """Set an object's image and drop its live object."""
        self._live.pop(image.oid, None)
        self.update(image)
        if image.kind == COUNTER:
            self.ids.ranges.pop(partition_of(image.oid), None)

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
        if self._on_put is not None:
            self._on_put((image,))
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

    # --- finding ---

    def of_kind(self, kind: Kind, partition: int) -> Set[int]:
        """The ids of a partition's objects of a kind. The result is valid until the next change."""
        return self._images.ids_in(self._kinds.stored_as(kind), partition)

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

    def ids_in_schema(self, kind: str, schema: int) -> Iterator[int]:
        """See `ImageTables.ids_in_schema`."""
        return self._images.ids_in_schema(kind, schema)

    def count(self, kind: str, schema: int | None = None) -> int:
        """The number of objects that are stored as this kind, in all schemas or in one."""
        counts = self._images.counts(kind)
        return sum(counts.values()) if schema is None else counts.get(schema, 0)

    def schemas(self) -> dict[str, set[int]]:
        """The schemas in which objects of each plugin kind are stored."""
        return {kind: set(self._images.counts(kind)) for kind in self._plugin_kinds()}

    def counts(self) -> dict[str, dict[int, int]]:
        """How many objects of each plugin kind are stored in each schema."""
        return {kind: self._images.counts(kind) for kind in sorted(self._plugin_kinds())}

    def samples(self, kind: str, limit: int) -> Iterator[Image]:
        """Yield up to `limit` undamaged objects of a kind."""
        return islice((image for image in self._images.images(kind) if not self.is_damaged(image.oid)), limit)

    # --- indexes ---

    def index(self, kind: Kind) -> KindIndex:
        """The index of a bound kind."""
        return self._bound_indexes[kind.cls]

    def search_index(self, kind: Kind) -> SearchIndex:
        """The search index of a bound kind, which may be incomplete."""
        return self._search_indexes[kind.cls]

    def read_indexes(self, kinds: Kinds, count: int) -> bool:
        """Index up to `count` more objects of these kinds, ahead of `bind`. Returns whether any remain."""
        return any(self._index_of(KindIndex, kind, kinds).build(count) for kind in kinds.indexed())

    def read_search_indexes(self, count: int, kinds: Kinds | None = None) -> bool:
        """Like `read_indexes`, for those that no handler waits for. The default is the bound kinds."""
        kinds = kinds or self._kinds
        indexes = (self._index_of(SearchIndex, kind, kinds) for kind in kinds.searchable())
        return self._free_pieces() or any(index.build(count) for index in indexes)

    def drop_unused_indexes(self) -> None:
        """Drop the indexes of kinds that are not bound."""
        self._bound_indexes = self._bind_indexes(KindIndex, self._kinds.indexed())
        self._search_indexes = self._bind_indexes(SearchIndex, self._kinds.searchable())
        former, self._indexes = self._indexes, [*self._bound_indexes.values(), *self._search_indexes.values()]
        for index in former:
            if isinstance(index, SearchIndex) and index not in self._indexes:
                self._dropped_pieces += index.pieces()

    def _bind_indexes(self, cls: type[Index], kinds: list[Kind]) -> dict[type[Object], Index]:
        indexes = {kind.cls: self._index_of(cls, kind, self._kinds) for kind in kinds}
        for kind in kinds:
            indexes[kind.cls].kind = kind
        return indexes

    def _index_of(self, cls: type[Index], kind: Kind, kinds: Kinds) -> Index:
        """Return the index for a kind. A reload keeps it if possible, because building one takes long."""
        stored_as = kinds.stored_as(kind)
        similar = (each for each in self._indexes if isinstance(each, cls) and each.stored_as == stored_as)
        if (index := next((each for each in similar if each.fits(kind)), None)) is None:
            self._indexes.append(index := cls(kind, stored_as, self._images))
        if kind.name in kinds.filtered_by_tasks and isinstance(index, KindIndex):
            index.include_packed()
        return index

    def trim_indexes(self, count: int) -> bool:
        """Free about `count` obsolete index entries. Returns whether any remain."""
        return self._free_pieces() or any(index.trim(count) for index in self._indexes)

    def _free_pieces(self) -> bool:
        del self._dropped_pieces[-1:]
        return bool(self._dropped_pieces)

    # --- ids ---

    def allocate(self, partition: int, count: int = 1, align: int = 1) -> tuple[int, list[Image]]:
        """Allocate `count` consecutive local ids, the first a multiple of `align`.

        Returns the first, and the images (none or one) that must be written to the log before it is used.
        """
        first, images = self.ids.take(partition, count, align)
        for image in images:
            self.update(image)
        return first, images

    # --- invariants ---

    def check_invariants(self) -> None:
        """Assert that the indexes and live objects agree with the images."""
        self._images.check_invariants()
        for index in self._indexes:
            index.check_invariants()
        for partition, id_range in self.ids.ranges.items():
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


def _are_small_and_whole(images: list[Image]) -> bool:
    data = [image.data for image in images if image.data is not None]
    return sum(map(len, data)) <= LOAD_BATCH_BYTES and are_whole(data)
