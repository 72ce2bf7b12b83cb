"""`GroupValues`: reads the items of a scan from a group that keeps serving.

Invariant: every value that exists at the switch has been read, by `all` or else by a later `written`. Of the
kinds in `Scope.sampled`, that holds only for transient values and for what is written meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain

from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.packing import reusable_packer
from partition.declared.plugin_table import PluginTable
from partition.kernel.calls import Continuation
from partition.kernel.handlers.effects import Background
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.schema.conversion import image_in_schema
from partition.objects.schema.kinds import TRANSIENT, TRANSIENT_PART
from partition.objects.store import Store
from partition.objects.stored_form import readable
from partition.objects.tables.image_tables import ImageSnapshot
from partition.versions.compatibility.declarations import stored_handlers
from partition.versions.compatibility.pending_work import NOUNS, current_arguments, records_in
from partition.versions.compatibility.resets import LiveValues
from partition.versions.compatibility.sampling import draw
from partition.versions.compatibility.scan import Item, Scope

_pack = reusable_packer()


class GroupValues:
    """Watches a store's writes until `close`. Use it only in the thread in which handlers run.

    `in_memory` returns the background work whose `then` has yet to run.
    """

    def __init__(
        self, store: Store, running: PluginTable, in_memory: Callable[[], Iterable[Background]] = tuple
    ) -> None:
        self.store = store
        self.total = 0
        """How many objects `all` yields, about."""
        self._in_memory = in_memory
        self._kinds = running.kinds
        self._handlers = stored_handlers(running)
        self._scope = Scope()
        self._written: set[int] = set()
        store.watch(self._on_put)

    def close(self) -> None:
        """Stop watching."""
        self.store.watch(None)

    def _on_put(self, images: Iterable[Image]) -> None:
        scope = self._scope
        for image in images:
            if image.data is None:
                self._written.discard(image.oid)
            elif image.kind in scope.kinds or (
                scope.with_transients and image.kind in (TRANSIENT, TRANSIENT_PART)
            ):
                self._written.add(image.oid)

    def all(self, scope: Scope) -> Iterator[Item]:
        """Yield the items that exist now. The store may change between two of them."""
        self._scope = scope
        if not scope.kinds:
            return
        snapshot = self.store.snapshot()
        self.total, images = draw(snapshot.where(scope.includes), scope.sampled)
        if kinds := scope.sampled & scope.with_transients:
            images = self._with_live_objects(images, snapshot, kinds)
        yield from map(self._item, images)
        yield from self._continuations()

    def in_snapshot(self, scope: Scope, snapshot: ImageSnapshot) -> Iterator[Item]:
        """Yield the items of an earlier moment, without the values that were only in memory."""
        self._scope = replace(scope, with_transients=frozenset())
        self.total, images = draw(snapshot.where(scope.includes), scope.sampled)
        yield from map(self._item, images)

    def _with_live_objects(
        self, images: Iterable[Image], snapshot: ImageSnapshot, kinds: frozenset[str]
    ) -> Iterator[Image]:
        """Extend a sample with all objects of these kinds that have transient values: a reset is final."""
        unsaved = self._with_unsaved_transients()
        tested = set()
        for image in images:
            if image.kind in kinds:
                tested.add(image.oid)
            yield image
        saved = readable(snapshot.of_kind(TRANSIENT) + snapshot.of_kind(TRANSIENT_PART))
        for oid in chain(unsaved, (fields["of"] for _, fields in saved)):
            owner = self.store.image(oid)
            if owner is not None and owner.kind in kinds and oid not in tested:
                tested.add(oid)
                yield owner

    def _with_unsaved_transients(self) -> list[int]:
        store = self.store
        too_large = store.snapshots.too_large if store.snapshots else ()
        return [*too_large, *chain.from_iterable(store.unsaved_transients.values())]

    def written(self) -> Iterator[Item]:
        """Yield the stored items that have changed since they were last read, until none is left."""
        while self._written:
            image = self.store.image(self._written.pop())
            if image is not None and image.kind in (TRANSIENT, TRANSIENT_PART):
                self._written.update(fields["of"] for _, fields in readable([image]))
            elif image is not None and self._scope.includes(image.kind, image.schema):
                yield self._item(image)

    def remaining(self) -> Iterator[Item]:
        """Like `written`, with the values that are only in memory. For the moment of the switch."""
        if self._scope.with_transients:
            self._written.update(self._with_unsaved_transients())
        return chain(self.written(), self._continuations())

    @property
    def has_written(self) -> bool:
        """Whether `written` has more items."""
        return bool(self._written)

    @property
    def awaits_write_back(self) -> bool:
        """Whether an object in the scope is lent, so that another group may have a new value for it."""
        images = map(self.store.image, self.store.lent)
        return any(image is not None and image.kind in self._scope.kinds for image in images)

    def _continuations(self) -> Iterator[Item]:
        """Yield each `then` that waits only in memory, in the form of a stored one."""
        if Continuation.KIND not in self._scope.kinds:
            return
        for work in list(self._in_memory()):
            record = {"origin": work.oid, "then": work.then, "arguments": work.arguments, "starts": 1}
            yield Item(Image(0, Continuation.KIND, 1, _pack(record)))

    def _item(self, image: Image) -> Item:
        self.store.pack_excess()
        scope = self._scope
        if image.kind in NOUNS:
            if image.kind not in scope.with_current:
                return Item(image)
            arguments = (current_arguments(image.kind, each, self._handlers) for each in records_in(image))
            return Item(image, arguments=tuple(arguments))
        live = None
        current = None
        with suppress(PluginLoadError, *PACK_ERRORS):  # the running version cannot read it either
            if image.kind in scope.with_current:
                current = self._in_current_form(image)
            if image.kind in scope.with_transients and (values := self.store.changed_transients(image)):
                migrated = image_in_schema(values.kind, image) if values.kind else image
                live = LiveValues(migrated, values.schema, _pack(values.values))
        return Item(image, live, current)

    def _in_current_form(self, image: Image) -> Image | None:
        kind = self._kinds.by_name.get(image.kind)
        if kind is None or (image.schema == kind.schema and not kind.translated):
            return None
        current = Image(image.oid, kind.name, kind.schema, _pack(kind.read(image)))
        return None if current == image else current
