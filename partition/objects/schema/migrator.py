"""`Migrator`: takes the fields of one object through its kind's migrations."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import msgpack

from connserver.errors import PluginLoadError
from connserver.limits import OBJECT_BYTES
from connserver.protocol.ids import format_oid
from connserver.protocol.objects import copied
from connserver.protocol.packing import reusable_packer
from connserver.protocol.plain_values import to_plain
from partition.objects.schema.migration_fields import MigrationFields
from partition.objects.schema.remainders import (
    REMAINDERS,
    pack_remainders,
    remainder_of,
    take_remainders,
    without_derived,
)

if TYPE_CHECKING:
    from partition.objects.schema.kinds import Kind, Migration, RawFields

NAME: Final = "cs.name"
"""The key of an object's name in its stored form; no field can have this name."""

MAX_REMAINDER_BYTES: Final = OBJECT_BYTES // 4
SPARE_BYTES: Final = 16 << 10
"""Remainders must leave an object room to grow."""

_pack = reusable_packer()


class Migrator:
    """Migrates the object `oid`, and updates its `transients` in place.

    With `is_for_storing`, the result has the `remainders` of the migrations back. A *remainder* is what
    a step down would lose. It is kept under the higher schema, in case the step up runs again.
    """

    def __init__(self, kind: Kind, oid: int, transients: RawFields, *, is_for_storing: bool = False) -> None:
        self._kind = kind
        self._oid = oid
        self._transients = transients
        self._is_for_storing = is_for_storing
        self.has_lost_remainders = False
        """Whether `run` has dropped the remainders, because they were too large to store."""

    def run(self, fields: RawFields, steps: list[tuple[int, Migration]]) -> RawFields:
        """Return the fields after these migrations. Raises PluginLoadError if one fails."""
        named = fields.pop(NAME, "")
        self._remainders = take_remainders(fields)
        for to, step in steps:
            if step is self._kind.up.get(to):
                fields = self._up(to, step, fields)
            else:
                fields = self._down(to, step, fields)
        if self._is_for_storing:
            self._prepare_for_storing(fields)
        if named:
            fields[NAME] = named
        return fields

    def _prepare_for_storing(self, fields: RawFields) -> None:
        kind = self._kind
        # A migration can return the default of a transient field, which must not become stored data.
        for name in kind.transients:
            if name in fields and fields[name] == kind.fields[name].default:
                del fields[name]
        if not self._remainders:
            return
        packed = pack_remainders(self._remainders)
        room = OBJECT_BYTES - SPARE_BYTES - len(_pack(self._as_stored(fields)))
        if len(packed) > min(room, MAX_REMAINDER_BYTES):
            self.has_lost_remainders = True
        else:
            fields[REMAINDERS] = packed

    def _up(self, to: int, step: Migration, fields: RawFields) -> RawFields:
        """Run a step up, and apply the remainder that an earlier step down from this schema has left."""
        kind = self._kind
        if kind.translated:  # the step is written for this version's types
            kind.translate(fields)
            kind.translate(self._transients)
        remainder = self._remainders.pop(to, None)
        if remainder is None:
            return self._apply(to, step, fields, self._transients)
        before = self._as_stored(fields)
        try:
            after = self._as_stored(self._apply(to, step, fields, self._transients))
        except PluginLoadError:
            whole = remainder.in_place_of_failure(before, kind.identities[to])
            if whole is None or self._transients:
                raise
            return whole
        down = partial(self._try, to - 1, kind.down.get(to - 1))
        return remainder.applied(before, after, kind.identities[to], down)

    def _down(self, to: int, step: Migration, fields: RawFields) -> RawFields:
        """Run a step down, and keep a remainder if the result is stored and the way up is known."""
        kind = self._kind
        schema = to + 1
        if not self._is_for_storing or schema not in kind.undone:
            return self._apply(to, step, fields, self._transients)
        newer = self._as_stored(fields)
        older = self._as_stored(self._apply(to, step, fields, self._transients))
        up = partial(self._try, schema, kind.undone[schema])
        if to == kind.schema:
            older = without_derived(older, kind.fields, up)
        if remainder := remainder_of(newer, older, kind.identities[schema], up):
            self._remainders[schema] = remainder
        return older

    def _try(self, to: int, step: Migration | None, fields: RawFields) -> RawFields | None:
        """Run a step on a copy, without transient fields. None if the step is missing or fails."""
        if step is None:
            return None
        try:
            return self._as_stored(self._apply(to, step, self._as_stored(fields), {}))
        except PluginLoadError:
            return None

    def _as_stored(self, fields: RawFields) -> RawFields:
        """Return a copy of some fields as they would be read back."""
        try:
            stored: RawFields = msgpack.unpackb(_pack(fields), strict_map_key=False)
        except (ValueError, TypeError, OverflowError) as error:
            raise PluginLoadError(
                f"the stored {self._kind.name} {format_oid(self._oid)} got fields from a migration that "
                f"cannot be stored ({error}); return only plain values"
            ) from None
        return stored

    def _apply(self, to: int, step: Migration, fields: RawFields, transients: RawFields) -> RawFields:
        """Run a step and return the stored fields. Those in `transients` are updated in place."""
        kind = self._kind
        where = f"plugin {kind.plugin}: migrate({kind.name!r}, to={to})"
        try:
            fields = self._call(step, fields, transients)
        except Exception as error:
            raise PluginLoadError(
                f"{where} failed on {format_oid(self._oid)}: {type(error).__name__}: {error}"
            ) from error
        if not isinstance(fields, dict):
            raise PluginLoadError(f"{where} returned a {type(fields).__name__}, not the map of fields")
        fields = {name: to_plain(value) if name in kind.codecs else value for name, value in fields.items()}
        transients.update({name: fields.pop(name) for name in fields.keys() & transients.keys()})
        return fields

    def _call(self, step: Migration, fields: RawFields, transients: RawFields) -> RawFields:
        """Run one migration. If it fails for lack of a stored field, run it again with the field's default.

        An image lacks a field that was transient until now. The default is not there from the start, because
        a migration may test whether a field exists.
        """
        kind = self._kind
        defaults = {name: kind.fields[name].make_default for name in kind.transients}
        absent = [name for name in kind.stored if name not in fields and name not in transients]
        if not absent:
            return step(MigrationFields(fields, transients, defaults))
        original_transients = copied(transients)
        try:
            return step(MigrationFields(copied(fields), transients, defaults))
        except KeyError as error:
            missing = {
                name: value
                for name, value in kind.defaults().items()
                if name in absent and error.args == (name,)
            }
            if not missing:
                raise
        transients.clear()
        transients.update(original_transients)
        return self._call(step, fields | missing, transients)
