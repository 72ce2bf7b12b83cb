"""System objects (kinds `cs.…`): sessions, cached replies, rooms, outbox messages, cursors, timers and so on.

All server state that must survive a crash is a system object. Writing one adds an image to the turn, and
loading the group reads it back. Plugins never see these objects.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any, ClassVar, TypeVar

from connserver.cluster.messages import Image
from connserver.errors import WireError
from connserver.protocol.ids import ObjectId, object_id
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import Record, pack_record, record_reader
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject, read_fields, readable

PROGRESS_OBJECTS = 1_024
"""The number of objects between calls to `on_progress`: a few milliseconds of work."""

Fields = dict[str, Any]

_pack = reusable_packer()


class StoredRecord(Record, omit_defaults=True):
    """Base class for typed system objects.

    Field names are stored, so they must not change. A new field needs a default, which must not change
    either.
    """

    KIND: ClassVar[str]


R = TypeVar("R", bound=StoredRecord)


@cache
def _reader(record: type[StoredRecord]) -> Callable[[bytes], Any]:
    return record_reader(record)


def _read[R: StoredRecord](image: Image, record: type[R]) -> R | None:
    """Decode an image, or return None if it is damaged."""
    try:
        assert image.data is not None
        decoded: R = _reader(record)(image.data)
    except WireError:
        try:
            decoded = _reader(record)(_pack(read_fields(image)))
        except DamagedObject, WireError:
            return None
    return decoded


def records_in[R: StoredRecord](images: Iterable[Image], record: type[R]) -> Iterator[R]:
    """Yield the undamaged records of one type among images of any kinds."""
    return filter(None, (_read(image, record) for image in images if image.kind == record.KIND))


class SystemObjects:
    """Writes system objects to both the store and the turn. Long reads call `on_progress` periodically."""

    def __init__(
        self, store: Store, turn: TurnBuilder, on_progress: Callable[[], None] = lambda: None
    ) -> None:
        self.turn = turn
        self.on_progress = on_progress
        self._store = store

    def write(self, oid: int, kind: str, fields: Fields) -> None:
        """Create or replace an object."""
        self._put(Image(oid, kind, 1, _pack(fields)))

    def put(self, oid: int, record: StoredRecord) -> None:
        """Create or replace an object."""
        self._put(Image(oid, record.KIND, 1, pack_record(record)))

    def delete(self, oid: int, kind: str) -> None:
        """Delete an object."""
        self._put(Image(oid, kind, 1, None))

    def place(self, image: Image) -> None:
        """Create or replace an object from an image that is already packed."""
        self._put(image)

    def fixed(self, partition: int) -> list[Image]:
        """Return a partition's objects with reserved ids, which belong to the group as a whole."""
        return self._store.fixed(partition)

    def allocate(self, partition: int, count: int = 1, align: int = 1) -> ObjectId:
        """Reserve `count` consecutive new ids; returns the first."""
        first, images = self._store.allocate(partition, count, align)
        for image in images:
            self.turn.image(image)
        return object_id(partition, first)

    def __contains__(self, oid: int) -> bool:
        return oid in self._store

    def read(self, oid: int, kind: str) -> Fields | None:
        """The fields of an object; None if it does not exist, has another kind or is damaged."""
        image = self._store.image(oid)
        if image is None or image.kind != kind or image.data is None:
            return None
        try:
            return read_fields(image)
        except DamagedObject:
            return None

    def read_block(self, first: int, count: int, kind: str) -> Iterator[Fields]:
        """The objects of a kind among `count` consecutive ids."""
        for oid in self._store.ids_among(kind, range(first, first + count)):
            fields = self.read(oid, kind)
            if fields is not None:
                yield fields

    def delete_block(self, first: int, count: int, kind: str) -> None:
        """Delete the objects of a kind among `count` consecutive ids."""
        for oid in self._store.ids_among(kind, range(first, first + count)):
            self.delete(oid, kind)

    def of_kind(self, kind: str, partition: int | None = None) -> Iterator[tuple[int, Fields]]:
        """The undamaged objects of a kind as (id, fields), in id order: all, or those of one partition."""
        store = self._store
        if partition is None:
            images = store.images(kind)
        else:
            images = filter(None, map(store.image, store.ids_in(kind, partition)))
        for count, (image, fields) in enumerate(readable(images), 1):
            if count % PROGRESS_OBJECTS == 0:
                self.on_progress()
            yield image.oid, fields

    def page(self, kind: str, first: int, count: int) -> list[Image]:
        """Up to `count` objects of a kind, still packed, from the id `first` on."""
        return self._store.page(kind, first - 1, count)

    def get(self, oid: int, record: type[R], kind: str = "") -> R | None:
        """The record of an object; None if it does not exist, has another kind or is damaged.

        With `kind`, it reads those fields of an object of that kind that the record declares.
        """
        image = self._store.image(oid)
        return _read(image, record) if image is not None and image.kind == (kind or record.KIND) else None

    def all(self, record: type[R]) -> Iterator[tuple[int, R]]:
        """Yield (id, record) for all undamaged objects of a record type, in id order.

        The objects may change meanwhile. Do not collect the records of a backlog: they are several times as
        large as their images, and a full group must be able to load.
        """
        for count, image in enumerate(self._store.images(record.KIND), 1):
            if count % PROGRESS_OBJECTS == 0:
                self.on_progress()
            decoded = _read(image, record)
            if decoded is not None:
                yield image.oid, decoded

    def count(self, record: type[R]) -> int:
        """The number of objects of a record type, including damaged ones."""
        return self._store.count(record.KIND)

    def partitions(self, record: type[R]) -> list[int]:
        """The partitions that have objects of a record type, in order."""
        return self._store.partitions(record.KIND)

    def in_partition(self, record: type[R], partition: int) -> list[tuple[int, R]]:
        """Like `all`, for one partition."""
        records = ((oid, self.get(oid, record)) for oid in self._store.ids_in(record.KIND, partition))
        return [(oid, decoded) for oid, decoded in records if decoded is not None]

    def _put(self, image: Image) -> None:
        self._store.put(image)
        self.turn.image(image)
