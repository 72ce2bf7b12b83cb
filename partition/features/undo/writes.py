"""Applies one step of an undo to an object in the store, or only checks that it could."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from msgpack import packb

from connserver.cluster.messages import Image
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import partition_of
from connserver.protocol.records import replace
from connserver.world.entity import Entity
from connserver.world.stored_chunk import StoredChunk
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher
from partition.features.undo.declared import declared_rules
from partition.features.undo.reversal import Conflict, Fields
from partition.features.undo.steps import Step, without_zone
from partition.features.undo.tiles import reversed_tiles
from partition.kernel.handlers.direct_writes import MISTAKES, commit_change, field_values
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import Caller
from partition.messages.operations import Reversal
from partition.objects.schema.kinds import Kind
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject, read_fields
from partition.objects.tracking.decoded_fields import assign_plain
from partition.objects.tracking.edits import Edit
from partition.objects.transaction import Transaction

CALLED: Final = "undo"
"""What the history and `status` show in place of a method."""


def reverse(dispatcher: Dispatcher, oid: int, planned: Reversal, step: Step, caller: Caller) -> Outcome:
    """Execute a step of the `planned` reversal on the object that is now stored as `oid`."""
    store = dispatcher.store
    plugins = dispatcher.plugins
    transaction = Transaction(store, plugins.kinds, partition_of(oid))

    def change() -> None:
        stored = _read_for_undo(store, plugins, oid, planned.kind, planned.schema)
        _reverse(transaction, stored, plugins, oid, planned.name, step)

    return dispatcher.record_cause(commit_change(transaction, change), caller, CALLED)


def migrated(plugins: PluginTable, restoration: Reversal) -> Reversal:
    """Return the restoration of a deleted object in the present schema of its kind, if that can read it."""
    kind = plugins.kinds.by_name.get(restoration.kind)
    if kind is None or kind.schema == restoration.schema:
        return restoration
    image = Image(restoration.oid, restoration.kind, restoration.schema, packb(restoration.target))
    try:
        return replace(restoration, schema=kind.schema, target=kind.read(image))
    except PluginLoadError:
        return restoration


def check_reversal(
    dispatcher: Dispatcher, oid: int, planned: Reversal, step: Step, rivals: Collection[int]
) -> dict[str, Edit] | None:
    """Return the edits that `reverse` would make to an existing object, or raise its ClientError.

    The unique values of `rivals` count as free.
    """
    store = dispatcher.store
    plugins = dispatcher.plugins
    transaction = Transaction(store, plugins.kinds, partition_of(oid))
    try:
        with store.unlocked(store.lent.keys() & rivals):
            for rival in rivals:
                transaction.delete(rival)
            stored = _read_for_undo(store, plugins, oid, planned.kind, planned.schema)
            changed = _reverse(transaction, stored, plugins, oid, planned.name, step)
            transaction.check()
    except (*MISTAKES, DamagedObject) as error:
        raise ClientError("bad_argument", str(error)) from None
    finally:
        transaction.roll_back()
    return None if changed is None else {key: Edit(packb(value)) for key, value in changed.items()}


def _read_for_undo(
    store: Store, plugins: PluginTable, oid: int, kind_name: str, schema: int
) -> tuple[Kind, dict[str, Any] | None]:
    """Return an object's kind, and the fields that an undo compares if it exists."""
    kind = plugins.kinds.by_name.get(kind_name)
    image = store.image(oid)
    is_stored_differently = image is not None and image.schema != schema
    if kind is None or kind.schema != schema or is_stored_differently:
        raise ClientError("refused", "is stored by another version of its plugin now")
    if image is None:
        return kind, None
    present = {**kind.defaults(), **read_fields(image)}
    return kind, without_zone(present) if issubclass(kind.cls, Entity) else present


def _reverse(
    transaction: Transaction,
    stored: tuple[Kind, dict[str, Any] | None],
    plugins: PluginTable,
    oid: int,
    name: str,
    step: Step,
) -> dict[str, Any] | None:
    """Make a step's change. Return the fields that it sets in an existing object, or None if it deletes."""
    kind, present = stored
    creates_or_deletes = step.after is None or step.before is None
    if creates_or_deletes and kind.name in plugins.rooms:
        return {}  # a room's object exists exactly as long as the room
    try:
        if issubclass(kind.cls, StoredChunk):
            fields = reversed_tiles(present, step.after, step.before)
        else:
            fields = step.apply(present, declared_rules(kind))
    except Conflict as conflict:
        raise ClientError("refused", str(conflict)) from None
    if fields == present:
        return {}
    if fields is None:
        transaction.delete(oid)
        return None
    target = transaction.get(oid)
    if target is None or present is None:
        _restore(transaction, kind, oid, name, fields)
        return {}
    changed = {key: value for key, value in fields.items() if value != present.get(key)}
    for key, value in field_values(kind, kind.translate(changed)).items():
        assign_plain(kind, target, key, value)
    return changed


def _restore(transaction: Transaction, kind: Kind, oid: int, name: str, fields: Fields) -> None:
    """Create a deleted object again. As in a stored one, the values that its kind lacks stay invisible."""
    transients = {key: value for key, value in fields.items() if key in kind.transients}
    stored = {key: value for key, value in fields.items() if key not in transients}
    loaded = kind.load(Image(oid, kind.name, kind.schema, packb(stored)))
    values = {key: loaded.__dict__[key] for key in kind.stored}
    values |= field_values(kind, kind.translate(transients))
    restored = transaction.create(kind, values, oid, name, is_restored=True)
    restored._invisible = loaded._invisible
