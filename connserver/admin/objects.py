"""Operations on stored objects. The group's primary executes a write like a plugin's handler."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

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
from connserver.protocol.ids import format_oid, is_oid, named_id, parse_oid
from connserver.protocol.names import RESET_PASSWORD


class KindCount(AdminRecord):
    """The number of objects of a kind."""

    kind: str
    objects: int


class KindCounts(AdminRecord):
    """The kinds that have objects, sorted by name, and the states as KIND:NAME."""

    kinds: list[KindCount]
    states: list[str]


def parse_object(text: str) -> tuple[int, str]:
    """Parse an object id or KIND:NAME, and return the id and the name, if any. Raises ValueError."""
    if is_oid(text):
        return parse_oid(text), ""
    kind, _, name = text.partition(":")
    if not kind or not name:
        raise ValueError("must be an object id or KIND:NAME, such as user:ann")
    return named_id(kind, name), name


def resolve_object(admin: Admin, text: str) -> tuple[int, str]:
    """Like `parse_object`, but also for a renamed kind and that of users, whose ids have another prefix."""
    oid, name = parse_object(text)
    kind = text.partition(":")[0]
    if not name or kind == "user":
        return oid, name
    details = admin.call(ListKinds(group=admin.groups.of(oid))).details
    stored = details.renamed.get(kind, kind)
    return named_id("user" if stored == details.user else stored, name), name


def as_id(admin: Admin, text: str) -> str:
    """Return the id for KIND:NAME, and any other text as it is, for the cluster to judge."""
    return format_oid(resolve_object(admin, text)[0]) if is_named(text) else text


def is_named(text: str) -> bool:
    """Whether a text has the form KIND:NAME."""
    return text[:1].isalpha() and all(text.partition(":"))


@operation("kind.list", VIEWER, Effect.READS)
def count_kinds(admin: Admin) -> KindCounts:
    """Count the objects of each kind, in the groups that answer."""
    counts: Counter[str] = Counter()
    states: set[str] = set()
    for group in admin.groups:
        with suppress(ClusterError):
            counts.update(admin.call(GetWorkerUsage(group=group)).kinds)
            if details := admin.call(ListKinds(group=group)).details:
                states.update(details.states)
    return KindCounts([KindCount(kind, count) for kind, count in sorted(counts.items())], sorted(states))


@operation("object.get", VIEWER, Effect.READS)
def get_object(admin: Admin, oid: Name) -> StoredObject:
    """Read an object, given by id or as KIND:NAME. Raises NotFound."""
    number, name = resolve_object(admin, oid)
    try:
        return read_object(admin, number)
    except NotFound:
        if name:
            raise NotFound(
                f"there is no object {oid}; `cs-cluster object list` shows those of a kind"
            ) from None
        raise


def stored_kind(admin: Admin, oid: str) -> str:
    """Return the kind of an object. A user may have been stored before users got their current kind."""
    stored = get_object(admin, oid)
    details = admin.call(ListKinds(group=admin.groups.of(parse_oid(stored.oid)))).details
    return details.user if details and stored.kind == "user" else stored.kind


@operation("object.transients", VIEWER, Effect.READS)
def get_transients(admin: Admin, oid: Name) -> TransientFields:
    """Read the current values of an object's fast and transient fields."""
    return admin.call(GetTransients(group=admin.groups.of(parse_oid(oid)), oid=oid))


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
    admin: Admin, oid: Name, kind: Name, fields: GameFields, near: Name | None = None
) -> ObjectWritten:
    """Write fields of an object. If `oid` is "new", create one, optionally in the partition of `near`."""
    if is_named(oid):
        oid = get_object(admin, oid).oid  # it must exist, because a new object would lack its name
    near = as_id(admin, near or "")
    target = "" if oid == "new" else _follow(admin, oid)
    operator = admin.operator.name
    written = admin.call(PutObject(kind=kind, fields=fields, oid=target, near=near, operator=operator))
    if not target:
        return written
    return ObjectWritten(format_oid(parse_oid(oid)))  # an entity may be stored under another ID


@operation("object.delete", OPERATOR, Effect.DISRUPTS)
@stamped
def delete_object(admin: Admin, oid: Name) -> Empty:
    """Delete an object. Raises NotFound."""
    return admin.call(DeleteObject(oid=_follow(admin, as_id(admin, oid)), operator=admin.operator.name))


@operation("object.call", OPERATOR, Effect.DISRUPTS)
def call_object(admin: Admin, object: Name, method: Name, fields: GameFields = {}) -> GameValue:  # noqa: B006
    """Run an internal method on an object, given by id or as KIND:NAME, and return its result."""
    oid, name = resolve_object(admin, object)
    if not name:
        oid = parse_oid(stored_id(admin, oid))
    elif method.endswith(f".{RESET_PASSWORD}"):
        account = find_account(admin, name)
        if account is not None and oid == named_id(name_kind(account.part), name):
            oid, name = account.oid, account.name  # account names are stored case-folded
    return call_method(admin, oid, method, fields, name)


def _follow(admin: Admin, oid: str) -> str:
    """Return the id under which an object is stored. The cluster rejects a malformed id."""
    return stored_id(admin, parse_oid(oid)) if is_oid(oid) else oid
