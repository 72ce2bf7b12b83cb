"""`PluginTable`: the kinds and callbacks of all attached plugins, by name.

The dispatcher looks callbacks up in it. `partition.loading.assembly` builds it.

Invariant: a table is complete and consistent from the start; a change of plugins makes a new one.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from math import inf
from typing import Any, Final

from msgspec import Struct, field

from connserver.errors import (
    ClientError,
    InvalidName,
    PluginLoadError,
)
from connserver.limits import DEFAULT_SEND_HZ
from connserver.plugin.declarations import Presence
from connserver.plugin.editions import Rule
from connserver.plugin.providers import Provider
from connserver.plugin.registry import Plugin
from connserver.plugin.renames import Renames
from connserver.plugin.retention import Retention
from connserver.plugin.room_declarations import RoomDeclaration
from connserver.plugin.rooms import RoomObject
from connserver.plugin.source_lines import SourceLine
from connserver.protocol.ids import ObjectId, format_oid, local_of, named_id, object_id, partition_of
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from connserver.world import Instance
from partition.declared.legacy import Conversions
from partition.declared.world_table import EntityKind, StateKind, WorldKind
from partition.kernel.handlers.arguments import Parameter
from partition.kernel.handlers.methods import (
    BackgroundFunction,
    Method,
    MethodTable,
)
from partition.objects.schema.former_forms import FormerForms
from partition.objects.schema.kinds import USER, Kind
from partition.objects.store import Store


class Every(Struct, frozen=True, kw_only=True, eq=False):
    """A periodic task, which runs in each partition that has objects of `kinds` matching `where`.

    `each`: it runs on each of these objects. Rooms without members are left out.
    """

    method: Method
    period_s: float
    kinds: tuple[Kind, ...]
    where: Mapping[str, Any]
    each: bool = False

    def partitions(self, store: Store) -> list[int]:
        """The partitions in which it runs, in ascending order."""
        partitions: set[int] = set()
        for kind in self.kinds:
            if not self.where:
                partitions.update(store.partitions(kind.name))
                continue
            index = store.index(kind)
            partitions.update(
                set.intersection(*(set(index.partitions(name, value)) for name, value in self.where.items()))
            )
        return sorted(partitions)

    def objects(self, store: Store, partition: int) -> list[int]:
        """The objects of a partition on which it runs, in ascending order."""
        oids: set[int] = set()
        for kind in self.kinds:
            if not self.where:
                oids.update(store.of_kind(kind, partition))
                continue
            index = store.index(kind)
            holders = (set(index.holders(name, value, partition)) for name, value in self.where.items())
            oids.update(set.intersection(*holders))
        return sorted(oids)


class RoomKind(Struct, frozen=True, kw_only=True, eq=False):
    """A kind of room, declared by `@plugin.room`.

    * `kind`: the kind of the room's object.
    * `join`: runs `on_join`.
    * `create`: runs `on_create` and then `on_join` on a new object.
    * `hooks`: the hooks that the class defines, by name.
    * `by`: the matchmaking fields, as arguments of the join.
    * `methods`: the methods that members call, by name.

    `kind`, `join` and `create` are None for plain rooms.
    """

    declared: RoomDeclaration
    kind: Kind | None
    join: Method | None
    create: Method | None
    hooks: Mapping[str, Method]
    methods: Mapping[str, Method]
    by: tuple[Parameter, ...]

    @property
    def inputs(self) -> list[str]:
        """The methods that accept inputs. A guard runs on the user object, which inputs bypass."""
        return sorted(name for name, method in self.methods.items() if method.fast and not method.guard)

    @property
    def has_deadlines(self) -> bool:
        """Whether outages are added to its fields and timers."""
        if self.kind is None:
            return False
        return bool(self.kind.deadlines or getattr(self.kind.cls, "DOWNTIME_FIELD", ""))

    @property
    def is_match(self) -> bool:
        """Whether its rooms pause in maintenance and can be drained, unlike a chat channel or a hub."""
        return self.declared.max_members is not None or self.has_deadlines

    @property
    def tick_period_s(self) -> float:
        """The period of the fastest tick; infinity if there is none."""
        return min((tick.period_s for tick, _ in self.declared.ticks), default=inf)

    @property
    def name(self) -> str:
        """The name of the kind, "" for plain rooms."""
        return self.declared.name

    def takes(self, name: str) -> bool:
        """Whether a join can have a field of this name."""
        join = self.join
        return join is not None and (
            join.signature.rest or join.signature.takes(name) or name in join.signature.also
        )

    def is_spectator_join(self, fields: Message) -> bool:
        """Whether a join with these fields is that of a spectator.

        For kinds without spectators, `watch` is a field like others.
        """
        return "on_watch" in self.hooks and fields.get("watch") is True

    def without_default_watch(self, fields: Message) -> Message:
        """Return a join's fields without `watch: false`, unless `watch` is an ordinary field of this kind."""
        if "on_watch" not in self.hooks or fields.get("watch") is not False or self.takes("watch"):
            return fields
        return {name: value for name, value in fields.items() if name != "watch"}


PLAIN: Final = RoomKind(
    declared=RoomDeclaration(
        name="",
        cls=RoomObject,
        min_members=1,
        max_members=None,
        by=(),
        wait_s=0.0,
        late=True,
        kept_s=inf,
        names=True,
        live=False,
        send_hz=DEFAULT_SEND_HZ,
        open=True,
        create=True,
        methods=(),
        ticks=(),
        source=SourceLine(file="", line=0),
    ),
    kind=None,
    join=None,
    create=None,
    hooks={},
    by=(),
    methods={},
)
"""The built-in kind of rooms without an object, in which the members themselves send and update."""


class HttpRoute(Struct, frozen=True, kw_only=True, eq=False):
    """A `@plugin.http` handler.

    * `choose`: returns a request's idempotency key, and the name of the object on which `run` answers it.
    * `runs_on_user`: whether that object is the requesting user's.
    * `key_scope`: the method and path under which its idempotency keys are stored.
    * `declares_scope`: whether the plugin has set `key_scope` explicitly.
    """

    run: Method
    choose: Method
    runs_on_user: bool
    key_scope: str
    declares_scope: bool


class PluginTable(MethodTable, kw_only=True, eq=False):
    """The declarations of all attached plugins. `plugins`: name → version. `internals`: by full name.
    `http_routes`: by HTTP method and path.

    `methods`: all that clients can call. If several kinds of rooms have a method of one name, it is that of
    one of them; `room_method` finds the right one.
    """

    plugins: dict[str, str] = field(default_factory=dict)
    methods: dict[str, Method] = field(default_factory=dict)
    by_function: dict[Any, Method] = field(default_factory=dict)
    """Internal methods by their function; those of rooms and ordinary kinds also by (class, function)."""
    helpers: dict[Any, str] = field(default_factory=dict)
    """By function, why a `(self, ctx, …)` method is not an internal method."""
    declared_internals: list[Method] = field(default_factory=list)
    """Those with `@plugin.internal`. The methods of classes may be mere helpers."""
    periodic_tasks: dict[str, Every] = field(default_factory=dict)
    hooks: dict[Presence, list[Method]] = field(default_factory=dict)
    rooms: dict[str, RoomKind] = field(default_factory=dict)
    worlds: dict[str, WorldKind] = field(default_factory=dict)
    states: dict[type[Object], StateKind] = field(default_factory=dict)
    """Those of the game. Each world has its own, because several worlds can share a class."""
    watch_hooks: dict[str, Method] = field(default_factory=dict)
    """The `on_watch` of each ordinary kind that clients can watch."""
    watch_aliases: dict[str, str] = field(default_factory=dict)
    """For each name of such a kind, the name from which the IDs of its objects derive."""
    entities: dict[type[Object], EntityKind] = field(default_factory=dict)
    backgrounds: dict[str, BackgroundFunction] = field(default_factory=dict)
    login: Method | None = None
    profiles: list[Method] = field(default_factory=list)
    profile_changes: list[Method] = field(default_factory=list)
    deletions: list[Method] = field(default_factory=list)
    exports: list[Method] = field(default_factory=list)
    guards: dict[str, list[Method]] = field(default_factory=dict)
    gates: list[Method] = field(default_factory=list)
    admissions: list[Method] = field(default_factory=list)
    http_routes: dict[tuple[str, str], HttpRoute] = field(default_factory=dict)
    providers: list[Provider] = field(default_factory=list)
    level_10_features: dict[str, str] = field(default_factory=dict)
    """By plugin, something that its parts do and release 0.7.0 cannot."""
    warnings: list[str] = field(default_factory=list)
    """What `SourceLine.warn` has reported while the table was built, as "file:line: text"."""
    rules: dict[str, tuple[Rule, ...]] = field(default_factory=dict)
    """By plugin, those of its edition."""
    conversions: dict[str, Conversions] = field(default_factory=dict)
    """By plugin."""
    retentions: list[Retention] = field(default_factory=list)
    """The retention limits that parts declare."""
    with_renames: set[str] = field(default_factory=set)
    """The plugins that declare a rename."""
    former_forms: dict[str, FormerForms] = field(default_factory=dict)
    """The type migrations of the plugins that have any."""
    renamed_kinds: Renames = field(default_factory=lambda: Renames("kind"))
    stored_backgrounds: dict[str, str] = field(default_factory=dict)
    """The names under which the jobs of renamed background functions are stored."""
    queried_kinds: set[str] = field(default_factory=set)
    """The kinds that have had their first query, which warns if their objects are in many partitions."""

    @property
    def user_kind(self) -> str:
        """The name of the kind of user objects: declared by a plugin, or the built-in "user"."""
        return self.kinds.user

    @property
    def all_states(self) -> list[StateKind]:
        """The states of the game and of its worlds."""
        return [*self.states.values(), *(world.state for world in self.worlds.values() if world.state)]

    @property
    def max_send_hz(self) -> float:
        """The highest send rate of any kind of room."""
        return max(kind.declared.send_hz for kind in (PLAIN, *self.rooms.values()))

    def room_kind(self, room: str) -> RoomKind:
        """The kind of a room with this name, such as "match" or "match:…"."""
        return self.rooms.get(room.partition(":")[0], PLAIN) if self.rooms else PLAIN

    def room_method(self, room: str, name: str) -> Method | None:
        """The method that members of a room with this name call; None if its kind has none of this name."""
        return self.room_kind(room).methods.get(name)

    def client_methods(self) -> list[Method]:
        """All that clients can call, sorted by name: a method of several kinds of rooms once for each."""
        methods = [method for method in self.methods.values() if not method.room]
        methods += [method for room in self.rooms.values() for method in room.methods.values()]
        methods += [method for world in self.worlds.values() for method in world.methods.values()]
        return sorted(methods, key=lambda method: (method.name, method.room))

    def client_handlers(self) -> dict[str, Method]:
        """All handlers whose arguments come from clients, by a name for operators."""
        joins = (each for room in self.rooms.values() for each in (room.join, room.hooks.get("on_watch")))
        methods = {
            f"{each.name} in {each.room}" if each.room else each.name: each for each in self.client_methods()
        }
        return methods | {each.name: each for each in joins if each}

    def describe(self, roles: frozenset[str]) -> list[Message]:
        """The methods that a session with these roles can call, as in `client_methods`."""
        return [
            method.describe()
            for method in self.client_methods()
            if not method.roles or not method.roles.isdisjoint(roles)
        ]

    def name_calls(self) -> None:
        """Name the client methods and hooks, which become stored calls if they borrow or have to wait."""
        names = {method: f"client/{method.room}/{method.name}" for method in self.client_methods()}
        for hook, methods in (*self.hooks.items(), ("on_profile", self.profile_changes)):
            for at, method in enumerate(methods):
                namesakes = sum(other.name == method.name for other in methods[:at])
                names[method] = f"{hook}/{namesakes}/{method.name}"
        self._call_names, self._called = names, {name: method for method, name in names.items()}

    def internal_of(self, callback: Callable[..., Any] | str) -> Method:
        """The internal method with this function or full name; TypeError if there is none."""
        owner = getattr(callback, "__self__", None)
        if isinstance(callback, str):
            method = self.internals.get(callback)
        elif isinstance(owner, Object):
            function = getattr(callback, "__func__", None)
            method = self.by_function.get((type(owner), function)) or self.by_function.get(function)
        else:
            method = self.by_function.get(callback)
        if method is None:
            raise TypeError(self._why_not_internal(callback))
        return method

    def _why_not_internal(self, callback: Callable[..., Any] | str) -> str:
        name = callback if isinstance(callback, str) else getattr(callback, "__name__", repr(callback))
        function = getattr(callback, "__func__", callback)
        owner = getattr(callback, "__self__", None)
        if function in self.helpers:
            return f"the server cannot call {name}: {self.helpers[function]}"
        is_method = any(getattr(cls, name, None) is function for cls in self.kinds.by_class)
        if is_method or isinstance(owner, Object):
            return f"the server cannot call {name}: its parameters must be (self, ctx, …), with these names"
        remedy = "declare it with @plugin.internal"
        if name in self.methods or hasattr(owner, "plugin"):
            remedy += ", or if it belongs to a part, call that directly, as in friends.add(ctx, me, name)"
        return f"{name} is not an internal method of an attached plugin; {remedy}"

    def background_of(self, function: Callable[..., Any] | str) -> str:
        """The full name of the background function with this function or name; TypeError if there is none."""
        for name, known in self.backgrounds.items():
            if function == name or function is known.function:
                return self.stored_backgrounds.get(known.name, name)
        name = function if isinstance(function, str) else getattr(function, "__name__", repr(function))
        raise TypeError(f"{name} is not a background function; declare it with @plugin.background")

    @property
    def type_migrations(self) -> list[str]:
        """Describes those that the plugins declare themselves."""
        declared = (listed for forms in self.former_forms.values() for listed in forms.own.values())
        return [str(migration) for listed in declared for migration in listed]

    def travels(self, kind: Kind) -> bool:
        """Whether groups send each other the objects of a kind, whatever versions they run."""
        return kind.cls in self.entities or any(state.kind is kind for state in self.all_states)

    def uses_migrations_of(self, newer: Plugin, rewritten: Container[str] = ()) -> bool:
        """Whether the table needs a rolled-back version to read the values that it has written.

        The `rewritten` kinds have no such values.
        """
        kinds = [kind for kind in self.kinds.by_name.values() if kind.name not in rewritten]
        used = {step for kind in kinds for to, step in kind.down.items() if to >= kind.schema}
        used.update(step for kind in kinds for step in kind.undone.values())
        forms = self.former_forms.get(newer.name)
        uses_types = forms is not None and not forms.used.isdisjoint(newer.type_migrations)
        return uses_types or any(each.function in used for each in newer.migrations)

    def require_login(self) -> None:
        """PluginLoadError if no plugin has a `@plugin.login` callback."""
        if self.login is None:
            names = ", ".join(sorted(self.plugins)) or "none"
            raise PluginLoadError(
                'cluster.toml has [auth] provider = "plugin", but no attached plugin declares @plugin.login '
                f"(attached: {names}); attach one that does to all groups, or choose another provider"
            )

    def kind_of_user(self) -> Kind:
        """The kind of user objects."""
        return self.kinds.by_name[self.kinds.user]

    def kind_of_named(self, cls: type[Object], name: str, oid: int) -> Kind:
        # All kinds of instances share `claim`, so only the ID tells which one is meant.
        heirs = (kind for kind in self.kinds.by_class.values() if issubclass(kind.cls, cls))
        kinds = list(heirs) if issubclass(cls, Instance) else [self.kinds.of_class(cls)]
        kind = next((kind for kind in kinds if id_of_named(kind, self, name) == oid), None)
        if kind is None:
            raise ClientError("not_found", f"{format_oid(oid)} is not the id of {kinds[0].name} {name!r}")
        return kind

    def refuse_unreadable(self, store: Store, running: PluginTable | None = None) -> None:
        """PluginLoadError if objects are stored in a schema that cannot be migrated to the plugin's.

        Schemas that the group's `running` plugins cannot read either are tolerated. The group must be able to
        start, and to get a version that can.
        """
        stored = dict(store.schemas())
        for name, schemas in stored.items():
            if running is not None and name in running.kinds.by_name:
                stored[name] = schemas.intersection(running.kinds.by_name[name].readable_schemas())
        self.refuse_schemas(stored)

    def refuse_schemas(self, stored: Mapping[str, set[int]]) -> None:
        """Like `refuse_unreadable`, given the schemas in which each kind's objects are stored."""
        for name, schemas in sorted(stored.items()):
            kind = self.kinds.by_name.get(name)
            if kind is None or name == USER:
                continue
            for schema in sorted(schemas):
                try:
                    kind.migrations(schema)
                except PluginLoadError as error:
                    raise PluginLoadError(f"{error}; nothing was changed") from None


def take_option(name: str, arguments: dict[str, Any], *methods: Method | None) -> Any:
    """Remove and return an option. It remains an argument for released games that have such a parameter."""
    if name not in arguments or any(method and method.signature.takes(name) for method in methods):
        return None
    return arguments.pop(name)


def id_of_named(kind: Kind, plugins: PluginTable, name: str) -> ObjectId:
    """The id of the object with this kind and name. The kind's name does not count for user objects.

    The object of a room or an instance is in the partition of that room or instance, whose name it has.
    """
    if not isinstance(name, str) or not name:
        error = InvalidName if isinstance(name, str) else ValueError
        raise error(f"the name of an object must be a non-empty string, not {name!r}")
    if kind.name in plugins.rooms:
        return room_object_id(name)
    if issubclass(kind.cls, Instance):
        return kind.cls.DECLARATION.id_at(kind.cls.DECLARATION.zone_named(name))
    return named_id(USER if kind.name == plugins.user_kind else kind.name, name)


def room_object_id(room: str) -> ObjectId:
    """The id of the object of a room with this name."""
    return object_id(partition_of(named_id("room", room)), local_of(named_id("room.object", room)))
