"""Secondary indexes: which objects of a kind have a given value in a field, by partition.

Indexes are updated lazily. A changed object is only *marked*, and is read when the index is next used or when
too many are marked. An index is therefore cheap on a backup, yet nearly complete when the backup becomes
primary. A large new index is built in batches with `read` before its first lookup. A lookup reads the
remaining marked objects; if the callback's time limit interrupts it, the next lookup continues there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from connserver import telemetry
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.objects import Object
from partition.objects.kinds import Kind

Ids = int | set[int]
"""One id or several. Most values occur only once, and a set takes as much memory as the object itself."""
Holders = dict[Any, int | dict[int, Ids]]
"""Value → the only id, or partition → ids."""

MARKED_OBJECTS = 512
"""This many objects are read, in a few milliseconds, whenever twice as many are marked. An object that
changes constantly is read only then.
"""

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__))


class KindIndex:
    """The indexes of one kind: value → partition → ids, for each indexed field.

    `stored_as` lists the image kinds that are read as this kind. `image(oid)` returns an object's current
    image, and `oids` are the existing objects.
    """

    def __init__(
        self,
        kind: Kind,
        stored_as: tuple[str, ...],
        image: Callable[[int], Image | None],
        oids: Iterable[int],
    ) -> None:
        self.kind = kind
        self.stored_as = stored_as
        self.fields = tuple(dict.fromkeys((*kind.index, *kind.unique)))
        self._image = image
        self._marked = dict.fromkeys(oids)
        self._values: dict[int, tuple[Any, ...]] = {}
        self._holders: dict[str, Holders] = {name: {} for name in self.fields}

    # --- changes ---

    def update(self, image: Image, live: Object | None) -> None:
        """Record an object's new image or deletion. `live` is the source of the image, if known."""
        oid = image.oid
        if type(live) is self.kind.cls:
            attributes = live.__dict__
            values = tuple([attributes[name] for name in self.fields])
            if self._values.get(oid) != values:
                self._replace(oid, values)
        elif image.kind in self.stored_as or oid in self._values:
            self._marked[oid] = None
            if len(self._marked) == 2 * MARKED_OBJECTS:
                self.read(MARKED_OBJECTS)

    def read(self, count: int) -> bool:
        """Index up to `count` marked objects. Returns whether any remain.

        The time limit of a callback may interrupt this at any point: an object stays marked until it is done.
        """
        marked = self._marked
        while marked and count > 0:
            oid = next(reversed(marked))
            self._replace(oid, self._read(self._image(oid)))
            marked.popitem()
            count -= 1
        return bool(marked)

    def _read(self, image: Image | None) -> tuple[Any, ...] | None:
        """Return the indexed values, or None for an unreadable object, which must not fail lookups."""
        if image is None or image.kind not in self.stored_as:
            return None
        try:
            stored = self.kind.read(image)
            values = tuple([stored.get(name, self.kind.fields[name].default) for name in self.fields])
            hash(values)
        except (PluginLoadError, TypeError) as error:
            limited_log.error("object.unreadable", object=format_oid(image.oid), reason=str(error))
            return None
        return values

    def _replace(self, oid: int, values: tuple[Any, ...] | None) -> None:
        """Replace an object's index entries.

        `_values` is cleared after the old entries are removed and set before the new ones are added, so it
        covers all entries even if the time limit interrupts this method.
        """
        for name, value in zip(self.fields, self._values.get(oid, ()), strict=False):
            _remove(self._holders[name], value, oid)
        self._values.pop(oid, None)
        if values is not None:
            self._values[oid] = values
            for name, value in zip(self.fields, values, strict=True):
                _add(self._holders[name], value, oid)

    # --- lookups ---

    def holders(self, name: str, value: Any, partition: int) -> set[int]:
        """The ids of the objects in a partition whose field has this value."""
        self.read(len(self._marked))
        entry = self._holders[name].get(value, {})
        if isinstance(entry, int):
            entry = {partition_of(entry): entry}
        ids = entry.get(partition, set())
        return {ids} if isinstance(ids, int) else ids

    def partitions(self, name: str, value: Any) -> list[int]:
        """The partitions with an object whose field has this value."""
        self.read(len(self._marked))
        entry = self._holders[name].get(value, {})
        return [partition_of(entry)] if isinstance(entry, int) else list(entry)

    def check_invariants(self, oids: Iterable[int]) -> None:
        """Assert that the index equals one that is rebuilt from these objects."""
        fresh = KindIndex(self.kind, self.stored_as, self._image, oids)
        for index in (fresh, self):
            index.read(len(index._marked))
        assert fresh._values == self._values, self.kind.name
        for name in self.fields:
            assert fresh._holders[name].keys() == self._holders[name].keys(), self.kind.name
            for value in self._holders[name]:
                partitions = sorted(self.partitions(name, value))
                assert partitions == sorted(fresh.partitions(name, value)), (self.kind.name, value)
                for partition in partitions:
                    assert (
                        self.holders(name, value, partition) == fresh.holders(name, value, partition) != set()
                    )


# The time limit can interrupt `_add` and `_remove` at any point, so both are idempotent.


def _add(holders: Holders, value: Any, oid: int) -> None:
    entry = holders.get(value)
    if entry is None:
        holders[value] = oid
    if entry is None or entry == oid:
        return
    if type(entry) is int:
        entry = holders[value] = {partition_of(entry): entry}
    assert type(entry) is dict
    ids = entry.get(partition_of(oid))
    if type(ids) is set:
        ids.add(oid)
    else:
        entry[partition_of(oid)] = oid if type(ids) is not int or ids == oid else {ids, oid}


def _remove(holders: Holders, value: Any, oid: int) -> None:
    entry = holders.get(value)
    if type(entry) is dict:
        ids = entry.get(partition_of(oid))
        if type(ids) is set:
            ids.discard(oid)
        if not ids or ids == oid:
            entry.pop(partition_of(oid), None)
    if not entry or entry == oid:
        holders.pop(value, None)
