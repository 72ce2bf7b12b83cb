"""Converts the transient and fast fields of an object for another version of its plugin. Pure.

The values pass through the kind's migrations together with the stored fields, and each goes to the field that
has its name afterwards, whether that is stored or not. A reload and its dry run both use `convert`.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgpack
from msgspec import Struct, field

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.objects import copied
from connserver.protocol.packing import reusable_packer
from partition.objects.schema.kinds import MISFIT_ERRORS, Kind, Migration, RawFields
from partition.objects.schema.migration_fields import MigrationFields
from partition.objects.stored_form import DamagedObject, read_fields

_pack = reusable_packer()


class TransientValues(Struct, frozen=True):
    """The transient and fast fields of an object.

    `schema` is the schema of the values. It can be 0 in a stored snapshot, whose values are then taken to
    be in the current schema. `kind` is the version of the kind that wrote them, if this worker has run it.
    """

    values: Mapping[str, Any]
    schema: int = 0
    kind: Kind | None = None

    def need_conversion(self, kind: Kind) -> bool:
        """Whether a migration applies, or a field is discarded or moves between stored and transient."""
        if self.schema not in (0, kind.schema):
            return True
        if kind.plugin and not self.values.keys() <= set(kind.transients):
            return True  # a transient field is removed, or becomes stored
        if self.kind is None:
            return False
        return not set(self.kind.stored).isdisjoint(kind.transients)  # a stored field becomes transient

    def are_defaults(self, kind: Kind) -> bool:
        """Whether an object of this kind would be the same without these values."""
        return not self.need_conversion(kind) and all(
            value == kind.fields[name].default for name, value in self.values.items()
        )

    def as_read_by(self, kind: Kind | None) -> TransientValues:
        """Return the values that this version of the kind would load, unless they are in another schema."""
        if kind is None or self.schema not in (0, kind.schema):
            return self
        values = {name: self.values[name] for name in kind.transients if name in self.values}
        return TransientValues(values, kind.schema, kind)


class Conversion(Struct):
    """The result of `convert`."""

    former: TransientValues
    values: dict[str, Any] = field(default_factory=dict)
    """The object's transient fields in the new version."""
    image: Image | None = None
    """The object's new image, if a value has moved into or out of it."""
    misfits: dict[str, str] = field(default_factory=dict)
    """The fields that lose their value, with the reason."""
    is_too_large: bool = False
    """Whether the fields that become stored are among the `misfits` because of the size of the image."""
    undeclared: dict[str, Any] = field(default_factory=dict)
    """The values for which the kind has no field."""
    failure: str = ""
    """The error of a migration that failed on the transient values. Those that fit are kept as they were."""


def image_in_schema(kind: Kind, image: Image) -> Image:
    """The image as this kind reads it, after its migrations; PluginLoadError."""
    if image.kind != kind.name or image.schema == kind.schema:
        return image
    return Image(image.oid, image.kind, kind.schema, _pack(kind.read(image)))


def convert(kind: Kind, image: Image, transients: TransientValues) -> Conversion:
    """Convert an object for this kind; PluginLoadError if its stored fields cannot be read."""
    result = Conversion(transients)
    stored = kind.read(image)
    try:
        values = migrate_transients(kind, image, transients)
    except PluginLoadError as error:
        values = dict(transients.values)
        result.failure = str(error)
    newly_transient = {name: stored.pop(name) for name in kind.transients if name in stored}
    to_store = {}
    for name, value in (newly_transient | values).items():
        if name not in kind.fields:
            result.undeclared[name] = value
            continue
        if transients.kind is None and name in stored and transients.schema in (0, kind.schema):
            # A stored snapshot can remain from before the field became stored. Its value must not
            # overwrite the stored one.
            continue
        try:
            adapted, _ = kind.fields[name].adapted(value)
        except MISFIT_ERRORS as error:
            result.misfits[name] = str(error)
            if name in newly_transient:
                to_store[name] = newly_transient.pop(name)  # stays invisible
            continue
        if kind.fields[name].transient:
            result.values[name] = adapted
        else:
            to_store[name] = adapted
    if newly_transient or not to_store.keys().isdisjoint(kind.stored):
        converted = Image(image.oid, kind.name, kind.schema, _pack(stored | to_store))
        try:
            result.image = Image(image.oid, kind.name, kind.schema, kind.pack(kind.load(converted)))
        except ValueError as error:  # too large to be stored
            result.misfits.update(dict.fromkeys(to_store, str(error)))
            result.is_too_large = True
    return result


def current_name(kind: Kind, image: Image, name: str, schema: int) -> str:
    """Return the name in this kind of a map that was called `name` in `schema`.

    Each migration gets an empty map under that name, and the result shows where it has moved the map.
    """
    if schema < kind.schema:
        migrations = kind.up
        targets = range(schema + 1, kind.schema + 1)
    else:
        migrations = kind.down
        targets = range(schema - 1, kind.schema - 1, -1)
    with suppress(DamagedObject):
        fields = read_fields(image)
        for to in targets:
            if to in migrations:
                with suppress(Exception):  # `convert` reports a migration that also fails on the real values
                    probe: RawFields = {}
                    defaults = {each: kind.fields[each].make_default for each in kind.transients}
                    fields = dict(migrations[to](MigrationFields(fields | {name: probe}, {}, defaults)))
                    name = next((new for new, value in fields.items() if value is probe), name)
                    fields.pop(name, None)
    return name


def _steps_between(kind: Kind, stored: int, target: int) -> list[tuple[int, Migration]]:
    """A rolled-back version may have saved an object's transient fields without ever writing its image."""
    higher = range(kind.schema + 1, target + 1)
    if stored <= kind.schema and higher and all(to in kind.undone for to in higher):
        return kind.migrations(stored) + [(to, kind.undone[to]) for to in higher]
    return kind.migrations(stored, target)


def migrate_transients(kind: Kind, image: Image, transients: TransientValues) -> dict[str, Any]:
    """Return the migrated transient values, and any other fields that the migrations derive from them.

    The migrations run with and without the transient values. A field that differs between the two results is
    derived from them; all others are left to the lazy migration of the image.
    """
    schema = transients.schema or kind.schema
    values: dict[str, Any] = msgpack.unpackb(_pack(dict(transients.values)))
    if transients.kind is not None:
        image = image_in_schema(transients.kind, image)
    if image.kind != kind.name:
        return values  # a plain user object has never had this kind's schemas
    try:
        steps = kind.migrations(schema)
        earlier_steps = _steps_between(kind, image.schema, schema)
    except PluginLoadError:
        return values  # a rollback needs no migration while no object is stored in the newer schema
    if not steps:
        return values
    stored = kind.migrate(read_fields(image), image.oid, earlier_steps, {})
    without_values = kind.migrate(copied(stored), image.oid, steps, {})
    stored = {name: value for name, value in stored.items() if name not in values}  # outdated copies
    with_values = kind.migrate(stored, image.oid, steps, values)
    return values | {
        name: value
        for name, value in with_values.items()
        if name not in without_values or without_values[name] != value
    }
