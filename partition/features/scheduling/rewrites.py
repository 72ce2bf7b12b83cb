"""Rewrites the objects that a rolled-back version has left in its schema, so that the number is free again.

No progress is stored. The schemas of the objects say what is left, also after a failover or a split, after a
rollback by an earlier release, and when an entity arrives from a canary.

Invariant: a rewrite changes nothing that handlers see, now or if the rolled-back version returns. An object
for which that cannot be ensured stays as it is, and the check of the next update accounts for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import OBJECT_BYTES
from connserver.protocol.ids import partition_of
from connserver.protocol.packing import reusable_packer
from partition.features.core import Core
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import SYSTEM_CALLER
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.schema.kinds import Kind
from partition.objects.schema.migrator import Migrator
from partition.objects.stored_form import read_fields

CHECK_INTERVAL_S: Final = 1.0
ARCHIVE_WAIT_S: Final = 0.1

CALLED: Final = "plugin rollback"
"""What the history shows in place of a method."""

_pack = reusable_packer()


class Rewrites:
    """Makes passes over the objects whose schema is newer than that of their kind."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._store = core.store
        self.awaited_checks = 0
        """The checks that still read the objects' former images, whose memory a pass would double."""
        self.plugins_changed()

    def plugins_changed(self) -> None:
        """Start over with the current kinds."""
        self._kinds = [kind for kind in self._core.plugins.kinds.by_name.values() if kind.undone]
        """The kinds with schemas that were rolled back."""
        self._pass: Iterator[tuple[Kind, int]] | None = None
        """The objects that the current pass has yet to visit, or None between passes."""
        self._skipped = 0
        """The number of objects that the latest pass could not rewrite."""
        self._checked_at = 0.0
        self._is_settled = not self._kinds
        """Whether the last check has found nothing left that a pass could rewrite."""

    def remaining(self) -> int:
        """Return how many objects are still to be rewritten."""
        return max(self._count() - self._skipped, 0)

    def _count(self) -> int:
        return sum(self._store.count(kind.name, schema) for kind in self._kinds for schema in kind.undone)

    def next_due(self) -> float:
        """Return when `run` is next needed. Once all is settled, the ticks of other work suffice."""
        if self._is_settled:
            return inf
        if self._pass is None:
            return self._checked_at + CHECK_INTERVAL_S
        if self._must_wait():
            return self._core.turn.now + ARCHIVE_WAIT_S
        return 0.0

    def _must_wait(self) -> bool:
        return self.awaited_checks > 0 or self._awaits_archive()

    def _awaits_archive(self) -> bool:
        """A pass can outrun PostgreSQL, and every replica buffers the changes meanwhile."""
        memory = self._core.dispatcher.memory
        return memory is not None and not memory.admits_buffer(self._core.host.unarchived_bytes())

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Start a pass if there is work, or continue one."""
        if not self._kinds:
            return
        now = self._core.turn.now
        has_just_checked = self._checked_at <= now < self._checked_at + CHECK_INTERVAL_S
        if self._pass is None and not has_just_checked:
            self._checked_at = now
            self._start_pass()
        if not self._must_wait():
            self._continue_pass(has_time_left)

    def finish(self) -> None:
        """Make a whole pass at once, for `TestWorld`."""
        self._start_pass()
        self._continue_pass(lambda: True)

    def _start_pass(self) -> None:
        self._is_settled = self._count() == self._skipped
        if self._is_settled:
            self._pass = None
            return
        self._skipped = 0
        self._pass = self._newer_objects()

    def _newer_objects(self) -> Iterator[tuple[Kind, int]]:
        for kind in self._kinds:
            for schema in kind.undone:
                for oid in self._store.ids_in_schema(kind.name, schema):
                    yield kind, oid

    def _continue_pass(self, has_time_left: Callable[[], bool]) -> None:
        if self._pass is None:
            return
        for kind, oid in self._pass:
            self._core.turn.end_if_large()
            self._store.pack_excess()
            self._rewrite(kind, oid)
            if not has_time_left():
                return
        self._pass = None

    def _rewrite(self, kind: Kind, oid: int) -> None:
        core = self._core
        if oid in self._store.lent:
            return  # the borrower's edits refer to the stored form; the next pass gets the object
        if core.transients.is_converting:
            core.transients.open(partition_of(oid))  # its snapshot is migrated together with the newer image
        image = self._store.image(oid)
        if image is None or image.schema <= kind.schema:
            return
        data = self._in_current_schema(kind, image)
        if data is None or len(data) > OBJECT_BYTES:
            self._skipped += 1
            return
        rewritten = Image(oid, kind.name, kind.schema, data)
        self._store.update(rewritten)
        outcome = core.dispatcher.record_cause(Outcome(images=[rewritten]), SYSTEM_CALLER, CALLED)
        core.outcomes.apply(outcome, SYSTEM_CALLER)

    def _in_current_schema(self, kind: Kind, image: Image) -> bytes | None:
        """Return an object's packed fields after migrating it back, or None if it must stay as it is."""
        migrator = Migrator(kind, image.oid, {}, is_for_storing=True)
        try:
            fields = migrator.run(read_fields(image), kind.migrations(image.schema))
            if migrator.has_lost_remainders:
                return None
            live = self._store.already_live(image.oid)
            # A migration that draws random numbers must not change what handlers have seen. But storing a
            # live object would also apply type migrations backwards, which leave no remainders.
            if live is not None and not kind.translated:
                return kind.pack(live)
            return _pack(fields)
        except (PluginLoadError, *PACK_ERRORS):
            return None
