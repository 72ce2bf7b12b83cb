"""The instances of the plugins' classes that callbacks use, and their transient fields.

A *live object* is loaded from its image on demand, and dropped when it is idle. Its transient fields come
from a *snapshot*; see `partition.kernel.transients`. System objects (kinds `cs.…`) never become live.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from math import inf
from sys import getrefcount
from typing import Any, Protocol

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.objects import Object, copied
from partition.objects.schema.conversion import Conversion, TransientValues, convert
from partition.objects.schema.kinds import MISFIT_ERRORS, SYSTEM, Kind, Kinds
from partition.objects.stored_form import DamagedObject
from partition.objects.tables.image_tables import ImageTables

Entries = dict[str, set[Any] | None]
"""The map entries that may have changed: field → their keys, or None for the whole field."""

IDLE_OBJECT_BYTES = 64 << 10
"""A larger object stays live when it is idle, because players would notice the time that loading it takes."""
KEPT_IDLE_BYTES = 1 << 20
"""The total stored size of the large idle objects that stay live. They take up to 30 times as much memory."""
OLDEST_FIRST_EVERY = 8
"""One in this many calls of `drop_live` begins with the oldest objects, whose players may have just left."""
MIN_STORED_BYTES = 64
"""A smaller or packed object counts as this size, for the memory that every live object takes."""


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


class LiveObjects:
    """The part of a `Store` that only reads images. It is a base class to spare every handler some calls."""

    def __init__(self, images: ImageTables) -> None:
        self._images = images
        self._live: dict[int, Object] = {}
        self._idle: set[int] = set()
        """The live objects that have not been used since `mark_idle`."""
        self._kept_idle: dict[int, int] = {}
        """The stored sizes of the large idle objects that stay live, least recently used first."""
        self._evicted: set[int] = set()
        """The objects that `drop_live` has dropped. One that is live again has been used since."""
        self._drop_count = 0
        self.on_load: Callable[[int], None] | None = None
        """Called with the stored size of each object that becomes live."""
        self._kinds = Kinds()
        self._failed_loads: dict[str, Image] = {}
        """By kind, the latest image that these kinds could not load."""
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
        self.lent: dict[int, bool] = {}
        """The objects that are lent to transactions → whether handlers of that entity have been deferred."""

    # --- reloads ---

    def bind(self, kinds: Kinds) -> None:
        """Switch to these kinds. Objects are reloaded from their images, and keep their transient fields.

        Values that need a conversion are left for `outdated_transients` and `take_converted`.
        """
        self._retired.clear()  # what remains from the last reload would keep its version in memory
        self._retire_saved_entities()
        carried_over = dict(self._transients_to_keep(kinds))
        # Players wait for this, so objects that have no transient values to check or save are loaded later.
        with_values = [
            oid
            for oid in sorted(carried_over.keys() & self._live.keys())
            if not (self._has_transients(self._live[oid]) and self._is_plain(oid))
        ]
        self._kinds = kinds
        self._failed_loads.clear()
        self._live.clear()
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

    def changed_transients(self, image: Image) -> TransientValues | None:
        """Return an object's transient fields without copying them, or None if it has only defaults."""
        kind, live = self._kinds.of_image(image), self._live.get(image.oid)
        if kind is None or not kind.transients:
            return None
        values = self._saved_values(image.oid) if live is None else _transient_values(live, kind)
        return None if values is None or (values := values.as_read_by(kind)).are_defaults(kind) else values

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
        except PluginLoadError, DamagedObject:
            return None  # the next callback that gets the object fails with the reason
        del self._unread_transients[oid]
        return conversion

    # --- idle objects ---

    @property
    def live_count(self) -> int:
        """The number of live objects."""
        return len(self._live)

    def mark_idle(self) -> None:
        """Count all live objects and partitions as idle until they are next used."""
        self._idle = set(self._live)
        self._evicted &= self._idle
        self._images.mark_idle()

    def drop_idle(self, count: int) -> bool:
        """Drop up to `count` idle live objects, and return whether more may remain. Not during a callback."""
        if self._retired:
            retired = self._retired[-1]
            for _ in range(min(count, len(retired))):
                retired.popitem()
            if not retired:
                self._retired.pop()
            return True
        if sum(self._kept_idle.values()) > KEPT_IDLE_BYTES:
            oid = next(iter(self._kept_idle))
            del self._kept_idle[oid]
            if oid in self._live and self._can_drop(oid):
                del self._live[oid]
            return True  # freeing one large object takes about a millisecond
        if not self._idle:
            return False
        for _ in range(min(count, len(self._idle))):
            oid = self._idle.pop()
            if oid not in self._live or not self._can_drop(oid):
                continue
            size = self._images.unpacked_size(oid)
            if size > IDLE_OBJECT_BYTES and oid not in self._evicted:
                self._kept_idle[oid] = size
            else:
                del self._live[oid]
        if not self._idle:
            self._live = dict(self._live)  # a dictionary never shrinks by itself
        return bool(self._idle or self._kept_idle)

    def drop_live(self, size: float = inf, *, keep_reloaded: int = 0) -> bool:
        """Drop live objects with about this total stored size, and return whether more may remain.

        Idle objects go first, and then the most recently loaded. Dropping the least recently used would make
        every call load its object when more players take turns than fit. Objects that were used again after
        an earlier call are spared, up to a total stored size of `keep_reloaded`.
        """
        self._retired.clear()
        kept = set()
        for oid in filter(self._evicted.__contains__, self._live):
            keep_reloaded -= self._stored_size(oid)
            if keep_reloaded < 0:
                break
            kept.add(oid)
        self._drop_count += 1
        by_age = list(self._live)
        if self._drop_count % OLDEST_FIRST_EVERY:
            by_age.reverse()
        for oid in chain(self._kept_idle, self._idle, by_age):
            if oid in kept or oid not in self._live:
                continue
            # A transaction may hold the object. The dictionary and the argument are two references.
            if getrefcount(self._live[oid]) > 2 or not self._can_drop(oid):
                continue
            del self._live[oid]
            self._evicted.add(oid)
            size -= self._stored_size(oid)
            if size <= 0:
                return True
        return False

    def _stored_size(self, oid: int) -> int:
        return max(self._images.unpacked_size(oid), MIN_STORED_BYTES)

    def _can_drop(self, oid: int) -> bool:
        """Whether a live object can be loaded again as it is."""
        if self.snapshots is None or oid in self.lent:  # a write-back reports changes of the live object
            return self._is_plain(oid)
        return not (self.has_unsaved_transients(oid) or oid in self.snapshots.too_large)

    def has_unsaved_transients(self, oid: int) -> bool:
        """Whether an object's transient fields have changed since they were last saved."""
        return oid in self.unsaved_transients.get(oid >> 48, ()) or oid in self.unsaved_entries

    def _is_plain(self, oid: int) -> bool:
        """Whether a live object has no transient values to save or publish."""
        live = self._live[oid]
        kind = self._kinds.by_class.get(type(live))
        if kind is None or not kind.transients:
            return True
        if self.has_unsaved_transients(oid) or kind.fast or kind.is_tracked:
            return False
        return self.has_default_transients(oid)

    def _has_transients(self, live: Object) -> bool:
        kind = self._kinds.by_class.get(type(live))
        return kind is not None and bool(kind.transients)

    # --- transient fields ---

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
        """Reset all transient fields to these snapshots, or else to their defaults, and clear all cached
        properties. Not during a callback.
        """
        classes = {cls for cls, kind in self._kinds.by_class.items() if kind.transients or kind.cached}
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
            live._cached = {}

    # --- loading ---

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
                self._kept_idle.pop(oid, None)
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
        try:
            live = kind.load(image)
        except PluginLoadError:
            self._failed_loads[kind.name] = image
            raise
        if transients is not None:
            self._restore(live, kind, transients)
        # Only now, because a callback's time limit may interrupt the loading.
        self._live[image.oid] = live
        if kind.plugin:
            self._unread_transients.pop(image.oid, None)
        if self.on_load is not None:
            self.on_load(len(image.data or b""))
        return live

    def already_live(self, oid: int) -> Object | None:
        """Like `live`, but never load the object."""
        return self._live.get(oid)

    def is_live(self, oid: int, instance: Object) -> bool:
        """Whether an instance is still the live object, which has been neither deleted nor replaced."""
        return self._live.get(oid) is instance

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


def _unknown_kind(image: Image) -> Kind:
    return Kind(name=image.kind, cls=Object, schema=image.schema, plugin="", fields={})


def add_entries(known: Entries, more: Entries) -> None:
    """Merge `more` into `known`."""
    for name, entries in more.items():
        if entries is None:
            known[name] = None
        elif (before := known.setdefault(name, set())) is not None:
            before.update(entries)
