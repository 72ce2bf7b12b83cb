"""Reads, changes and deletes plugins' objects for operators, and for features that clean up after a game.

The history records `caller` and `called` as the cause of a write.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from connserver.cluster.admin_api.objects import ObjectPage, StoredObject
from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.limits import ADMIN_ROWS
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.model import Value
from connserver.protocol.objects import Object
from connserver.world.entity import SERVER_FIELDS, Entity
from partition.features.dispatcher import Dispatcher
from partition.kernel.handlers.direct_writes import MISTAKES, commit_change, field_values
from partition.kernel.handlers.effects import Outcome
from partition.messages.callers import OPERATOR, Caller
from partition.objects.schema.kinds import NAME, Kind
from partition.objects.schema.masking import MASK, Masking
from partition.objects.search.text_search import TextSearch
from partition.objects.stored_form import DamagedObject, read_fields
from partition.objects.tracking.decoded_fields import assign_plain
from partition.objects.transaction import Transaction

SEARCH_COST: Final = 10_000
"""The work that one page of a search may take (see `TextSearch`): a few milliseconds."""


def get_object(dispatcher: Dispatcher, oid: int) -> StoredObject:
    """Return an object as handlers see it, with sensitive fields masked. Raises ClientError `not_found`."""
    image = dispatcher.store.image(oid)
    if image is None:
        raise ClientError("not_found", f"there is no object {format_oid(oid)}")
    kinds = dispatcher.plugins.kinds
    # Migrations and the defaults of new fields reach the image only with the next write.
    with suppress(*MISTAKES):  # an unreadable object is shown as it is stored
        if (kind := kinds.of_image(image)) and (live := dispatcher.store.live(oid)) is not None:
            image = Image(oid, kind.name, kind.schema, kind.pack(live))
    return describe_object(image, Masking.of(kinds))


def describe_object(image: Image, masking: Masking) -> StoredObject:
    """Return an image as operators may see it."""
    fields, is_damaged = _fields(image)
    name = fields.pop(NAME, "")
    return StoredObject(
        oid=format_oid(image.oid),
        kind=image.kind,
        schema=image.schema,
        fields=masking.apply(image.kind, fields),
        name=name,
        sensitive=list(masking.sensitive.get(image.kind, ())),
        damaged=is_damaged,
    )


def _fields(image: Image) -> tuple[dict[str, Any], bool]:
    """Return an object's stored fields, and whether it is damaged, in which case there are none."""
    try:
        return read_fields(image), False
    except DamagedObject:
        return {}, True


def list_objects(
    dispatcher: Dispatcher, kind: str, after: int, limit: int, search: TextSearch | None = None
) -> ObjectPage:
    """Return a page of the objects of a kind ("": of all plugins) with ids above `after`.

    A search ends its page early after SEARCH_COST, so that it does not delay players' calls.
    """
    limit = max(1, min(limit, ADMIN_ROWS))
    store = dispatcher.store
    masking = Masking.of(dispatcher.plugins.kinds)
    matches: list[Image] = []
    if search is None:
        matches = store.page(kind, after, limit + 1)
        last = matches[limit - 1].oid if len(matches) > limit else None
    else:
        for images in store.batches(kind, after):
            matches += search.among(images, masking)
            last = matches[limit - 1].oid if len(matches) > limit else images[-1].oid
            if len(matches) > limit or search.cost >= SEARCH_COST:
                break
        else:
            last = None
    rows = [describe_object(image, masking) for image in matches[:limit]]
    return ObjectPage(rows, next="" if last is None else format_oid(last))


def put_object(
    dispatcher: Dispatcher,
    oid: int | None,
    kind_name: str,
    fields: Mapping[str, Value],
    near: int | None = None,
    caller: Caller = OPERATOR,
    called: str = "object.put",
) -> Outcome:
    """Change the given fields of an object, or create it with them: without `oid`, beside `near`.

    A sensitive field that is given as the mask keeps its value, so what was read can be written back.
    """
    store = dispatcher.store
    plugins = dispatcher.plugins
    kind = plugins.kinds.by_name.get(kind_name)
    if kind is None:
        known = ", ".join(sorted(plugins.kinds.by_name))
        reason = f"no attached plugin declares the kind {kind_name!r}; declared: {known}"
        return Outcome(error=ClientError("bad_argument", reason))
    if oid is None and near is None:
        reason = "near: missing; name an object in whose partition the new one is created"
        return Outcome(error=ClientError("bad_argument", reason))
    location = near if oid is None else oid
    assert location is not None
    transaction = Transaction(store, plugins.kinds, partition_of(location))

    def change() -> Object:
        masked = {name for name in sensitive_fields(kind) if fields.get(name) == MASK}
        values = field_values(kind, {name: value for name, value in fields.items() if name not in masked})
        target = transaction.get(oid) if oid is not None else None
        if target is None and kind_name in plugins.rooms:
            raise ValueError(f"the object of a room is created when a user joins {kind_name}")
        if issubclass(kind.cls, Entity):
            _check_entity_change(target, values)
        if target is None:
            return transaction.create(kind, values, oid)
        if type(target) is not kind.cls:
            raise ValueError(f"object {format_oid(target.oid)} is not of kind {kind_name}")
        for name, value in values.items():
            assign_plain(kind, target, name, value)
        return target

    return dispatcher.record_cause(commit_change(transaction, change), caller, called)


def _check_entity_change(entity: Object | None, values: Mapping[str, Any]) -> None:
    """Refuse an operator's change that would put an entity in two places, or in none."""
    if entity is None:
        raise ValueError("an entity must be spawned by its plugin")
    for name in sorted(SERVER_FIELDS.intersection(values)):
        if values[name] != getattr(entity, name):
            raise ValueError(f"the server manages the field {name!r} of an entity; omit it")


def sensitive_fields(kind: Kind) -> frozenset[str]:
    """Return the names of the fields that operators must not see."""
    return frozenset(name for name, field in kind.fields.items() if field.sensitive)


def delete_object(
    dispatcher: Dispatcher, oid: int, caller: Caller = OPERATOR, called: str = "object.delete"
) -> Outcome:
    """Delete a plugin's object, or any damaged object. Fails with `not_found` if there is none."""
    store = dispatcher.store
    plugins = dispatcher.plugins
    image = store.image(oid)
    if image is not None and store.is_damaged(oid):
        tombstone = Image(oid, image.kind, image.schema, None)
        store.put(tombstone)
        return dispatcher.record_cause(Outcome(images=[tombstone]), caller, called)
    transaction = Transaction(store, plugins.kinds, partition_of(oid))

    def change() -> None:
        if transaction.get(oid) is None:
            raise ClientError("not_found", f"no plugin has an object {format_oid(oid)}")
        transaction.delete(oid)

    return dispatcher.record_cause(commit_change(transaction, change), caller, called)
