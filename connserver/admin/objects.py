"""Operations on stored objects. The group's primary executes a write like a plugin's handler."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial

from connserver.admin.client import Admin
from connserver.admin.entities import read_object, stored_id
from connserver.admin.methods import call_method
from connserver.admin.operations import Effect, Limit, Name, Text, operation, stamped
from connserver.admin.paging import PAGE_TIMEOUT_S
from connserver.admin.players.accounts import find_account, name_kind
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord, Empty, GameFields, GameValue
from connserver.cluster.admin_api.objects import (
    DeleteObject,
    GetObject,
    GetTransients,
    ListKinds,
    ListObjects,
    ObjectPage,
    ObjectWritten,
    PutObject,
    StoredObject,
    TransientFields,
)
from connserver.cluster.admin_api.status import GetWorkerUsage
from connserver.errors import ClusterError, NotFound
from connserver.protocol.ids import format_oid, is_oid, named_id, parse_oid, resolve_room_name, room_object_id
from connserver.protocol.names import RESET_PASSWORD
from connserver.protocol.watch_rooms import room_id


class KindCount(AdminRecord):
    """The number of objects of a kind."""

    kind: str
    objects: int


class KindCounts(AdminRecord):
    """The kinds that have objects, sorted by name, and the states as KIND:NAME."""

    kinds: list[KindCount]
    states: list[str]


class RoomWithoutObject(NotFound):
    """A room was named in place of an object, but has none."""


def resolve_object(admin: Admin, text: str) -> tuple[int, str]:
    """Return the id for an id, KIND:NAME or a room's name, and the NAME, if any. Raises NotFound.

    The object need not exist, so that a call can create it, and history can show a deleted one.
    """
    if is_oid(text):
        return parse_oid(text), ""
    kind, _, name = text.partition(":")
    if kind == "user" and name:
        return named_id(kind, name), name
    details = admin.call(ListKinds(group=admin.groups.of(named_id(kind, name)))).details
    exists = partial(_exists, admin)
    room_object = room_object_id(resolve_room_name(text, exists))
    if kind in (details.rooms or ()) or (details.rooms is None and exists(room_object)):
        return room_object, ""
    stored = details.renamed.get(kind, kind)
    oid = named_id("user" if stored == details.user else stored, name)
    if stored not in details.declared and exists(room_id(text)) and not exists(oid):
        raise RoomWithoutObject(f"the room {text} has no object; use `cs-cluster room show` for it")
    if not (kind and name):
        raise NotFound(f"{text!r} is not an object id, a room's name, or KIND:NAME such as user:ann")
    return oid, name


def _exists(admin: Admin, oid: int) -> bool:
    with suppress(NotFound):
        return bool(admin.call(GetObject(oid=format_oid(oid))))
    return False


@operation("kind.list", VIEWER, Effect.READS)
def count_kinds(admin: Admin) -> KindCounts:
    """Count the objects of each kind, in the groups that answer."""
    counts: Counter[str] = Counter()
    states: set[str] = set()
    for group in admin.groups:
        with suppress(ClusterError):
            counts.update(admin.call(GetWorkerUsage(group=group)).kinds)
            states.update(admin.call(ListKinds(group=group)).details.states)
    return KindCounts([KindCount(kind, count) for kind, count in sorted(counts.items())], sorted(states))


@operation("object.get", VIEWER, Effect.READS)
def get_object(admin: Admin, oid: Name) -> StoredObject:
    """Read an object, given by id, as KIND:NAME or by its room's name. Raises NotFound."""
    number, _ = resolve_object(admin, oid)
    try:
        return read_object(admin, number)
    except NotFound:
        if is_oid(oid):
            raise
        raise NotFound(f"there is no object {oid}; see `cs-cluster object list` or `room list`") from None


def stored_kind(admin: Admin, oid: str) -> str:
    """Return the kind of an object. A user may have been stored before users got their current kind."""
    stored = get_object(admin, oid)
    details = admin.call(ListKinds(group=admin.groups.of(parse_oid(stored.oid)))).details
    return details.user if stored.kind == "user" else stored.kind


@operation("object.transients", VIEWER, Effect.READS)
def get_transients(admin: Admin, oid: Name) -> TransientFields:
    """Read the current values of an object's fast and transient fields."""
    number, _ = resolve_object(admin, oid)
    return admin.call(GetTransients(group=admin.groups.of(number), oid=format_oid(number)))


@operation("object.list", VIEWER, Effect.READS)
def list_objects(
    admin: Admin,
    kind: Text = "",
    search: Text = "",
    after: Text = "",
    limit: Limit = 100,
    *,
    group: int | None = None,
) -> ObjectPage:
    """Return a page of the objects of a kind ("": of all plugins) that contain the text `search`."""
    rows: list[StoredObject] = []
    deadline = admin.clock.monotonic() + PAGE_TIMEOUT_S
    while True:
        page = admin.call(
            ListObjects(kind=kind, search=search, after=after, limit=limit - len(rows), group=group)
        )
        rows += page.rows
        after = page.next
        # A worker scans a limited number of objects per request, so a search may need several to fill a page.
        wants_more = bool(search and after) and len(rows) < limit
        if not wants_more or admin.clock.monotonic() > deadline:
            return ObjectPage(rows, after)


@operation("object.put", OPERATOR, Effect.DISRUPTS)
@stamped
def put_object(
    admin: Admin,
    oid: Name,
    kind: Name,
    fields: GameFields,
    near: Name | None = None,
    based_on: GameFields | None = None,
) -> ObjectWritten:
    """Write fields of an object. If `oid` is "new", create one, optionally in the partition of `near`.

    Raises StateChanged unless the fields in `based_on` still have those values.
    """
    if based_on is not None:
        oid = format_oid(resolve_object(admin, oid)[0])
    elif oid != "new" and not is_oid(oid):
        oid = get_object(admin, oid).oid  # it must exist, because a new object would lack its name
    near = format_oid(resolve_object(admin, near)[0]) if near else ""
    target = "" if oid == "new" else stored_id(admin, parse_oid(oid))
    request = PutObject(kind, fields, oid=target, near=near, operator=admin.operator.name, based_on=based_on)
    if based_on is not None:  # a worker of 0.9.0 does not compare
        request.check_basis(_shown_fields(admin, target))
    written = admin.call(request)
    if not target:
        return written
    return ObjectWritten(format_oid(parse_oid(oid)))  # an entity may be stored under another ID


def _shown_fields(admin: Admin, oid: str) -> GameFields | None:
    with suppress(NotFound):
        return admin.call(GetObject(oid=oid)).fields | get_transients(admin, oid).fields
    return None


@operation("object.delete", OPERATOR, Effect.DISRUPTS)
@stamped
def delete_object(admin: Admin, oid: Name) -> Empty:
    """Delete an object. Raises NotFound."""
    number, _ = resolve_object(admin, oid)
    return admin.call(DeleteObject(oid=stored_id(admin, number), operator=admin.operator.name))


@operation("object.call", OPERATOR, Effect.DISRUPTS)
def call_object(admin: Admin, object: Name, method: Name, fields: GameFields = {}) -> GameValue:  # noqa: B006
    """Run an internal method on an object, given by id or name, and return its result."""
    oid, name = resolve_object(admin, object)
    if not name:
        oid = parse_oid(stored_id(admin, oid))
    elif method.endswith(f".{RESET_PASSWORD}"):
        account = find_account(admin, name)
        if account is not None and oid == named_id(name_kind(account.part), name):
            oid, name = account.oid, account.name  # account names are stored case-folded
    return call_method(admin, oid, method, fields, name)
