"""`ctx.objects` of a running callback, and the ids of objects with a name."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from connserver.errors import OR_BORROW, AdvisesAsking, WrongPartition
from connserver.limits import USER_NAME_CHARS
from connserver.plugin.context import Callback, Context, Objects, Target
from connserver.plugin.results import Reply
from connserver.protocol.ids import ObjectId, named_id, partition_of
from connserver.protocol.names import composed
from connserver.protocol.objects import Object
from connserver.protocol.records import pack_record
from connserver.protocol.references import Ref
from connserver.world import Entity, Instance
from partition.context.searches import checked_search
from partition.declared.plugin_table import id_of_named
from partition.kernel.handlers.effects import Call
from partition.kernel.handlers.targets import NOBODY
from partition.messages.search_operations import SEARCH
from partition.objects.references import oid_of
from partition.objects.schema.field_paths import require_field
from partition.objects.schema.kinds import USER, Kind
from partition.objects.search.queries import Query

if TYPE_CHECKING:
    from partition.context.context import RunContext

K = TypeVar("K", bound=Object)


ENTITY_ACCESS: Final = AdvisesAsking(
    "ctx.objects cannot reach entities, because they move between partitions; use spawn, find and neighbors "
    f"of an entity, or call it with ctx.call; {OR_BORROW}"
)


class RunObjects(Objects):
    """`ctx.objects`."""

    __slots__ = ("_context", "_plugins", "_transaction")

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._transaction = context.transaction
        self._plugins = context.plugins

    def get(self, target: Target, kind: type[Any] | None = None) -> Any:
        self._context.require_open()
        oid = self._context.stored_id(target)
        me = self._context.me
        if oid in self._transaction.borrowed:
            live = self._transaction.get_borrowed(oid)
            return live if kind is None or isinstance(live, kind) else None
        is_elsewhere = partition_of(oid) != self._transaction.partition
        if is_elsewhere and me and isinstance(self._transaction.get(me), Entity):
            raise WrongPartition(
                AdvisesAsking(
                    "an entity moves between partitions, so its handlers cannot read other objects or set "
                    "their timers; use ctx.call to reach the object, or find and neighbors for an entity; "
                    f"{OR_BORROW}"
                )
            )
        live = self._transaction.get(oid)
        if isinstance(live, Entity):
            is_own = live._oid == me or self._transaction.has_created(live._oid)
            if not is_own:
                raise TypeError(ENTITY_ACCESS)
        return live if kind is None or isinstance(live, kind) else None

    def create(self, kind: type[K], /, *, near: Target | None = None, **fields: Any) -> K:
        self._context.require_open()
        if near is not None:
            self._context.refuse_borrowed(near, "ctx.objects.create(near=…)")
            if oid_of(near) >> 48 != self._transaction.partition:
                self._transaction.get(oid_of(near))  # raises WrongPartition
        return cast(K, self._transaction.create(self._new_kind(kind), with_references(fields)))

    def create_named(self, kind: type[K], name: str, /, **fields: Any) -> K:
        self._context.require_open()
        declared = self._new_kind(kind)
        values = with_references(fields)
        return cast(K, self._transaction.create(declared, values, self._named_id(declared, name), name))

    def delete(self, target: Target, /) -> None:
        live = self.get(target)
        if live is None:
            return
        if live.oid in self._transaction.borrowed:
            self._transaction.delete_borrowed(live.oid)
        else:
            self._transaction.delete(live._oid)

    def where(self, kind: type[K], /, **fields: Any) -> list[K]:
        self._context.require_open()
        declared = self._queried_kind(kind)
        for name in fields:
            require_field(declared, name)  # a name that comes from a client must not turn into a range
        return cast("list[K]", Query(self._transaction, declared, fields).by_id())

    def query(
        self,
        kind: type[K],
        /,
        *,
        where: Mapping[str, Any] | None = None,
        order_by: str,
        limit: int | None = None,
        after: tuple[Any, Target] | None = None,
    ) -> list[K]:
        self._context.require_open()
        declared = self._queried_kind(kind)
        query = Query(self._transaction, declared, where or {})
        return cast("list[K]", query.page(order_by, limit, after))

    def _queried_kind(self, cls: type[Object]) -> Kind:
        """Refuse a query for named objects, which would miss nearly all of them."""
        kind = self._kind(cls)
        plugins = self._plugins
        if not plugins.is_scattered(kind):
            return kind
        task = plugins.periodic_tasks.get(self._context.method.name)
        if task is not None and self._context.me is None:
            return kind  # it runs in every partition
        raise TypeError(
            f"ctx.objects.where and query see only one partition, but each {kind.name} is in the partition "
            "of its name; use ctx.objects.search, keep references in a field, or claim a unique value as in "
            "docs/reference/objects.md#unique-values"
        )

    def search(
        self,
        kind: type[K],
        /,
        *,
        where: Mapping[str, Any] | None = None,
        order_by: str,
        limit: int = 20,
        after: str | None = None,
        show: Callable[[K, Context], Any],
        then: Callback | None = None,
        **arguments: Any,
    ) -> Reply[Any]:
        context = self._context
        search = checked_search(self._kind(kind), where or {}, order_by, limit, after, show)
        continuation = context.continuation(then)
        if continuation is None and arguments:
            raise TypeError(f"ctx.objects.search: unknown argument `{min(arguments)}`")
        packed = context.checked_arguments(continuation, None, arguments) if continuation else {}
        reply = context.next_reply()
        context.add(
            Call(
                target=0,
                origin=context.me or 0,
                method=SEARCH,
                arguments={**packed, SEARCH: pack_record(search)},
                then=continuation.name if continuation else "",
                deferred=False,
            )
        )
        return reply

    def named(self, kind: type[K], name: str, /) -> Ref[K]:
        oid = self._named_id(self._kind(kind), name)
        return Ref(oid, composed(name) if issubclass(kind, Instance) else name)

    def user(self, name: str, /) -> Ref[Any]:
        if len(str(name)) > USER_NAME_CHARS:
            return Ref(NOBODY)
        return Ref(named_id(USER, name), name)

    def _kind(self, cls: type[Object]) -> Kind:
        if cls in self._plugins.entities:
            raise TypeError(ENTITY_ACCESS)
        return self._plugins.kinds.of_class(cls)

    def _new_kind(self, cls: type[Object]) -> Kind:
        kind = self._kind(cls)
        if kind.name in self._plugins.rooms:
            raise TypeError(f'a room is created when a user joins: use ctx.room("{kind.name}").join(…)')
        if issubclass(cls, Instance):
            raise TypeError(
                f"the server creates the state of an instance: use {cls.__name__}.of(entity), or call "
                f"{cls.__name__}.claim on ctx.objects.named({cls.__name__}, name)"
            )
        return kind

    def _named_id(self, kind: Kind, name: str) -> ObjectId:
        return id_of_named(kind, self._plugins, name)


def with_references(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return fields in which objects are replaced by their references."""
    return {name: value.ref if isinstance(value, Object) else value for name, value in fields.items()}
