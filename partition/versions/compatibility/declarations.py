"""`Declarations`: the types of all that a version of the plugins stores, accepts and sends."""

from __future__ import annotations

import typing
import zlib
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from enum import Enum
from types import UnionType
from typing import Any, Final

import msgpack
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from connserver.limits import OBJECT_BYTES
from connserver.plugin.migrations import DeclaredMigration
from connserver.plugin.results import Reply, Result
from connserver.plugin.rooms import Shared
from connserver.plugin.type_migrations import TypeMigration
from connserver.protocol.annotations import (
    NO_DEFAULT,
    Boundable,
    Choice,
    ListOf,
    MapOf,
    Member,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    Unknown,
    has_classes,
    options_of,
    read_annotation,
)
from connserver.protocol.introspection import is_built_in
from connserver.protocol.objects import Object
from connserver.protocol.plain_values import to_plain
from connserver.protocol.records import pack_record
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.arguments import Signature
from partition.kernel.handlers.methods import DurableFunction, Method
from partition.objects.schema.digests import digest_of
from partition.objects.schema.former_forms import FormerForms, Step, enum_of, stored_values
from partition.objects.schema.identity import Identity, fingerprint_of
from partition.objects.schema.kinds import REQUIRED, Field, Kind
from partition.objects.schema.translators import Translators
from partition.versions.compatibility.shapes import ANY, Shape, Slot

GAME_CODE: Final = "a function of the game"
"""In `Slot.conversions`: a function that may have changed since the previous version."""

MAX_STORED_BYTES: Final = OBJECT_BYTES // 2

Role: typing.TypeAlias = typing.Literal["game", "part", "bookkeeping"]


class Declared(Struct, frozen=True, omit_defaults=True):
    """A kind's fields, a handler's arguments, or what clients receive, as the slots of a record.

    * `schema`, `transients`, `sensitive`: those of a kind. `steps` describes its declared migrations.
    * `identities`, `readable_schemas` and the packed `defaults`: see `Kind`. They are empty if unknown.
    * `retired_defaults`: the `Slot.default` of the kind's fields that earlier versions have removed.
    * `factories`: by "CLASS.MEMBER", the `repr` of the collection or record that a `default_factory` makes.
    * `role`: whether a kind is the game's own, a built-in part's, or a part's with nothing worth keeping.
    * `targets`: the kinds on which a handler runs.
    * `restricted`: by field that clients receive, the rules that name its viewers, and the roles of which
      they need one. Either is empty if it limits nobody.
    * `is_open`: it accepts other arguments too.
    * `is_running`: False if only an earlier version has declared it.
    * `retired`: the members that earlier versions have removed, by path. Values may still have them. None if
      they are unknown.
    """

    plugin: str
    shape: Shape
    schema: int = 0
    transients: tuple[str, ...] = ()
    targets: tuple[str, ...] = ()
    is_open: bool = False
    retired: dict[str, Shape] | None = {}
    is_running: bool = True
    steps: dict[int, str] = {}
    sensitive: tuple[str, ...] = ()
    identities: dict[int, Identity] = {}
    readable_schemas: tuple[int, ...] = ()
    defaults: bytes = b""
    retired_defaults: dict[str, str] = {}
    factories: dict[str, str] = {}
    role: Role = "game"
    restricted: dict[str, tuple[frozenset[str], frozenset[str]]] = {}


class Declarations(Struct, frozen=True, omit_defaults=True):
    """Kinds and handlers by their stored names, and what clients send and receive.

    `migrations` describes the type migrations that the plugins declare. The `reverted` plugins have
    undone some. `conversions` has the member and the fingerprint of each of their functions, and
    `undone_conversions` those of other versions that are applied backwards. `digests` and `undone_digests`
    have their digests instead; see `Identity`.
    """

    kinds: dict[str, Declared] = {}
    handlers: dict[str, Declared] = {}
    sent: dict[str, Declared] = {}
    received: dict[str, Declared] = {}
    user_kind: str = ""
    migrations: tuple[str, ...] = ()
    plugins: tuple[str, ...] = ()
    reverted: tuple[str, ...] = ()
    conversions: tuple[tuple[str, int], ...] = ()
    undone_conversions: tuple[tuple[str, int], ...] = ()
    digests: tuple[tuple[str, int], ...] = ()
    undone_digests: tuple[tuple[str, int], ...] = ()

    def redefined_since(self, old: Declarations) -> list[str]:
        """Return the members that a rolled-back version has converted with another function."""
        undone = {member for member, _ in old.undone_conversions}
        added = set(self.conversions) - {*old.conversions, *old.undone_conversions}
        if old.undone_digests:
            added |= set(self.digests) - {*old.digests, *old.undone_digests}
        return sorted(undone.intersection(member for member, _ in added))

    def is_unchanged(self, now: Declared, was: Declared, old: Declarations) -> bool:
        """Whether a kind or handler is known to have the types and migrations that it had in `old`."""
        history = {"retired": was.retired, "retired_defaults": was.retired_defaults}
        # These two also cover rolled-back schemas, which are forgotten once they have no objects.
        schemas = {"identities": was.identities, "readable_schemas": was.readable_schemas}
        if replace(now, **history, **schemas) != was:
            return False
        for schema, identity in now.identities.items():
            if not identity.digest or identity != was.identities.get(schema):
                return False
        if not any(slot.conversions or slot.shape.has_migrations for slot in now.shape.slots.values()):
            return True
        if not all(digest for _, digest in self.digests):
            return False
        return self.digests == old.digests and self.undone_digests == old.undone_digests

    def packed(self) -> bytes:
        """Return what a group remembers for later changes, or nothing if that is too large."""
        data = zlib.compress(pack_record(replace(self, sent={}, received={})))
        return data if len(data) <= MAX_STORED_BYTES else b""

    @staticmethod
    def unpack(data: bytes) -> Declarations:
        """Reverse `packed`. Without readable data, nothing is remembered."""
        try:
            return msgspec.msgpack.decode(zlib.decompress(data), type=Declarations)
        except zlib.error, msgspec.DecodeError:
            return Declarations()

    def with_history(self, remembered: Declarations) -> Declarations:
        """Add what earlier versions have declared, because values outlive their declarations."""
        return replace(
            self,
            kinds=_with_history(self.kinds, remembered.kinds),
            handlers=_with_history(self.handlers, remembered.handlers),
        )


def _with_history(running: Mapping[str, Declared], earlier: Mapping[str, Declared]) -> dict[str, Declared]:
    merged = {name: replace(each, is_running=False) for name, each in earlier.items()}
    for name, declared in running.items():
        merged[name] = _succeeding(declared, earlier.get(name))
    return merged


def _succeeding(declared: Declared, earlier: Declared | None) -> Declared:
    """Carry over what is known about the members that earlier versions have removed."""
    if earlier is None:
        return replace(declared, retired=None)
    defaults = dict(earlier.retired_defaults)
    if earlier.schema:
        defaults |= {name: slot.default for name, slot in earlier.shape.declared.items()}
    retired_defaults = {name: text for name, text in defaults.items() if name not in declared.shape.slots}
    return replace(declared, retired=earlier.retired, retired_defaults=retired_defaults)


def stored_handlers(table: PluginTable) -> dict[str, Method | DurableFunction]:
    """Return all handlers that pending work can name."""
    jobs = {name: each for name, each in table.backgrounds.items() if isinstance(each, DurableFunction)}
    return {**table.all_called(), **jobs}


def declarations_of(table: PluginTable) -> Declarations:
    """Describe these plugins."""
    kinds = [kind for kind in table.kinds.by_name.values() if kind.plugin]
    methods = table.client_handlers()
    received = {
        f"the kind {kind.name}": _Describer(table, kind.plugin, "received").visible_fields(kind)
        for kind in kinds
    }
    for name, each in methods.items():
        received[f"the reply of {name}"] = _Describer(table, each.plugin, "received").reply(each.signature)
    all_forms = table.former_forms.values()
    own = [each for forms in all_forms for of_type in forms.own.values() for each in of_type]
    undone = [each for forms in all_forms for each in forms.used]
    return Declarations(
        kinds={kind.name: _Describer(table, kind.plugin, "field").kind(kind) for kind in kinds},
        handlers={
            name: _Describer(table, each.plugin, "argument").handler(each.signature)
            for name, each in stored_handlers(table).items()
        },
        sent={name: _Describer(table, each.plugin, "sent").request(each) for name, each in methods.items()},
        received=received,
        user_kind=table.user_kind,
        migrations=tuple(table.type_migrations),
        plugins=tuple(table.plugins),
        reverted=tuple(
            name for name, forms in table.former_forms.items() if forms.used or forms.restores_names
        ),
        conversions=_conversions(own, fingerprint_of),
        undone_conversions=_conversions(undone, fingerprint_of),
        digests=_conversions(own, digest_of),
        undone_digests=_conversions(undone, digest_of),
    )


def _conversions(
    migrations: Iterable[TypeMigration], checksum: Callable[[object], int]
) -> tuple[tuple[str, int], ...]:
    """A rename without a function counts too, because its correction may add one."""
    conversions = set()
    for migration in migrations:
        old_names = {new: old for old, new in migration.renamed.items()}
        for member in old_names.keys() | migration.converted.keys():
            convert, _ = migration.converted.get(member, (None, None))
            conversions.add((f"{migration.name}.{member}", checksum((old_names.get(member), convert))))
    return tuple(sorted(conversions))


def _role_of(kind: Kind) -> Role:
    if not kind.cls.__module__.startswith("connserver.parts."):
        return "game"
    return "bookkeeping" if getattr(kind.cls, "IS_BOOKKEEPING", False) else "part"


class _Describer:
    """Makes the shapes for one `use` of a plugin's types, which decides the migrations and limits."""

    def __init__(
        self, table: PluginTable, plugin: str, use: typing.Literal["field", "argument", "sent", "received"]
    ) -> None:
        self._table = table
        self._plugin = plugin
        self._use = use
        self._forms = table.former_forms.get(plugin) or FormerForms()
        self._translators = Translators(self._forms, from_client=use == "sent")
        self._factories: dict[str, str] = {}

    def kind(self, kind: Kind) -> Declared:
        steps = {to: step for to, step in kind.up.items() if isinstance(step, DeclaredMigration)}
        dropped = {path: Slot("", ANY) for step in steps.values() for path in step.dropped if "." not in path}
        shape = Shape("record", kind.cls.__name__, slots=dropped | self._fields(kind.fields.values()))
        described = {to: f"{step.moved} {step.dropped} {step.converts}" for to, step in steps.items()}
        hidden = self._table.kinds.once_sensitive
        sensitive = tuple(
            name for name, each in kind.fields.items() if each.sensitive or (kind.name, name) in hidden
        )
        return Declared(
            self._plugin,
            shape,
            kind.schema,
            kind.transients,
            steps=described,
            sensitive=sensitive,
            identities=dict(kind.identities),
            readable_schemas=tuple(kind.readable_schemas()),
            defaults=msgpack.packb(kind.defaults()),
            factories=self._factories,
            role=_role_of(kind),
        )

    def visible_fields(self, kind: Kind) -> Declared:
        entity = self._table.entities.get(kind.cls)
        names = (*entity.public, *entity.private) if entity else ()
        fields = [each for each in kind.fields.values() if each.shared or each.name in names]
        restricted = {}
        for field in fields:
            shared = field.shared or Shared(None, owner=bool(entity and field.name not in entity.public))
            rules = ("owner=True" if shared.owner else "", shared.seen_by)
            restricted[field.name] = (frozenset(filter(None, rules)), shared.roles)
        shape = Shape("record", kind.cls.__name__, slots=self._fields(fields))
        return Declared(self._plugin, shape, restricted=restricted)

    def _fields(self, fields: Iterable[Field]) -> dict[str, Slot]:
        slots = {}
        for field in fields:
            default = NO_DEFAULT if field.default is REQUIRED else field.default
            slots[field.name] = self._slot(Member(field.name, field.declared, default=default))
        return slots

    def handler(self, signature: Signature) -> Declared:
        targets = self._table.kinds.names_of(signature.me) if signature.me else ()
        shape = self.shape(signature.record)
        return Declared(
            self._plugin, shape, targets=targets, is_open=signature.rest, factories=self._factories
        )

    def request(self, method: Method) -> Declared:
        """Describe what a client sends to a method or with a join."""
        declared = self.handler(method.signature)
        shape = declared.shape
        room = self._table.rooms.get(method.room)
        if room is not None and method is room.join:
            # The matchmaking fields are not translated, so no plugin's migrations apply to them.
            untranslated = _Describer(self._table, plugin="", use="sent")
            by = {each.name: untranslated._slot(each.member) for each in room.by}
            shape = replace(shape, slots=shape.slots | by)
        return replace(declared, shape=shape, targets=())

    def reply(self, signature: Signature) -> Declared:
        slot = Slot("result", self.shape(signature.returns))
        return Declared(self._plugin, Shape("record", signature.function, slots={"result": slot}))

    def shape(self, type_: Type) -> Shape:
        if isinstance(type_, OneOf):
            return Shape(
                "union", items=tuple(each for option in type_.options for each in self.shape(option).options)
            )
        if isinstance(type_, Unknown):  # only a return type can be
            is_deferred = typing.get_origin(type_.annotation) in (Reply, Result)
            return self._promised(type_.annotation) if is_deferred else ANY
        return replace(self._unlimited(type_), limits=self._limits(type_), is_plain=not has_classes(type_))

    def _promised(self, reply: Any) -> Shape:
        try:
            return self.shape(read_annotation(typing.get_args(reply)[0]))
        except Exception:  # loading the plugin has not evaluated the members of that type
            return ANY

    def _unlimited(self, type_: Boundable) -> Shape:
        match type_:
            case Choice() | Primitive():
                return self._scalar(type_)
            case ListOf(item) | TupleOf((item,), repeats=True):
                return Shape("set" if type_.cls in (set, frozenset) else "list", items=(self.shape(item),))
            case TupleOf(items):
                labels = getattr(type_.cls, "_fields", ())
                return Shape(
                    "tuple", type_.cls.__name__ if labels else "", tuple(map(self.shape, items)), labels
                )
            case MapOf(item, key):
                return Shape("map", items=(self.shape(key or Primitive("text")), self.shape(item)))
        assert isinstance(type_, Record)
        return self._record(type_)

    def _scalar(self, type_: Choice | Primitive) -> Shape:
        cls = enum_of(type_)
        if isinstance(type_, Choice):
            names = [each.name if isinstance(each, Enum) else "" for each in type_.members or type_.values]
            primitives = tuple(
                self.shape(read_annotation(each)) for each in dict.fromkeys(map(type, type_.values))
            )
            shape = Shape(
                "choice", items=primitives, members=dict(zip(map(repr, type_.values), names, strict=True))
            )
        elif cls is not None:
            shape = Shape("flags", members={repr(bit): name for bit, name in stored_values(cls).items()})
        else:
            return Shape(
                type_.name, type_.cls.__name__ if type_.cls else "", labels=self._kinds(type_.targets)
            )
        if cls is None:
            return shape
        former = {repr(old): name for old, name in self._translators.members(cls).items()}
        aliases = tuple(
            f"{alias}={each.name}" for alias, each in cls.__members__.items() if alias != each.name
        )
        if self._use == "received":
            former = {}  # clients apply no migrations
        return replace(shape, name=cls.__name__, former=former, labels=aliases)

    def _kinds(self, targets: Iterable[Any]) -> tuple[str, ...]:
        names: list[str] = []
        for target in targets:
            if typing.get_origin(target) in (typing.Union, UnionType):
                names += self._kinds(typing.get_args(target))
            elif isinstance(target, type) and issubclass(target, Object) and target is not Object:
                names += self._table.kinds.names_of(target)
        return tuple(sorted(names))

    def _record(self, record: Record) -> Shape:
        slots = {member.name: self._slot(member) for member in record.members}
        if self._use in ("field", "argument"):
            self._note_factories(record)
        if self._use != "received":
            for name in self._forms.restored(record):
                slots[name] = replace(slots[name], is_required=False)
            slots |= {
                stored: self._routed(slots.get(route[-1].new, Slot("", ANY)), route)
                for stored, route in self._translators.routes(record).items()
            }
        return Shape("record", record.name, slots=slots)

    def _note_factories(self, record: Record) -> None:
        for member in record.members:
            is_compound = any(isinstance(each, ListOf | MapOf | Record) for each in options_of(member.type))
            if member.factory and is_compound:
                with suppress(Exception):  # it is the game's code, and may work only in a handler
                    made = to_plain(member.factory())
                    if made == to_plain(member.factory()):
                        self._factories[f"{record.name}.{member.name}"] = repr(made)

    def _routed(self, slot: Slot, route: list[Step]) -> Slot:
        functions = [step.convert for step in route if step.convert]
        names = tuple(each.__name__ if is_built_in(each) else GAME_CODE for each in functions)
        if any(step.convert and step.undone for step in route):
            names += ("backwards",)  # so that a rollback's slot differs from the one that it replaces
        return replace(slot, conversions=names, is_one_way=route[-1].is_one_way)

    def _slot(self, member: Member) -> Slot:
        default = "" if member.default is NO_DEFAULT else repr(to_plain(member.default))
        is_sent = not member.is_optional or member.factory is not None
        is_required = is_sent if self._use == "received" else member.is_required
        return Slot(member.name, self.shape(member.type), is_required, default)

    def _limits(self, type_: Boundable) -> tuple[str, ...]:
        limits = [each.requirement for each in type_.constraints if each.test]
        if (bounds := type_.bounds) and self._use != "field":
            words = {
                "be at least": bounds.min,
                "be at most": bounds.max,
                "have a length of at least": bounds.min_length,
                "have a length of at most": bounds.max_length,
            }
            limits += [f"{word} {limit}" for word, limit in words.items() if limit is not None]
        return tuple(limits)
