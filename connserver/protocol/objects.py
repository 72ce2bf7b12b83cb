"""`Object`, the base class of kinds, and the markers for its fields.

Fields are plain instance attributes; `partition.objects.tracking.drafts` detects their changes.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Self, TypeAlias, TypeVar, cast

from connserver.protocol.ids import ObjectId
from connserver.protocol.references import Ref

T = TypeVar("T")

IMMUTABLE_TYPES = frozenset({str, int, float, bool, bytes, type(None), Ref})
"""Types whose values cannot change in place."""

NO_DEFAULT: Any = object()
"""As a class attribute, hides an inherited one that would otherwise be the default of a field."""


class Object:
    """The base class of persistent objects. Subclass it, annotate the fields, and apply `@plugin.kind`.

    A field with a default is optional. Each object gets its own copy of the default. Values are validated
    against the annotations when the handler returns. A `functools.cached_property` holds what is not stored.

    A handler must not keep objects after it returns; keep a `Ref` instead.

    Example:

        @plugin.kind("tree", index=["owner"])
        class Tree(Object):
            owner: Ref[Object]
            apples: int = 0
            notes: list[str] = []

        @plugin.method("garden.plant")
        def plant(ctx: Context, me: Object) -> None:
            tree = ctx.objects.create(Tree, owner=me.ref)
            tree.notes.append(f"planted by {me.named}")
    """

    __slots__ = (
        "__dict__",
        "_baselines",
        "_cached",
        "_cs_is_current",
        "_decoded",
        "_draft",
        "_invisible",
        "_named",
        "_oid",
    )

    _oid: int
    _named: str
    _draft: Any  # its state in the running transaction, see `partition.objects.tracking.drafts`; or None
    _baselines: dict[
        str, Any
    ]  # of the lists and maps that were used, see `partition.objects.tracking.baselines`
    _cached: dict[str, Any]  # its cached properties between transactions; only if its kind has any
    _cs_is_current: bool  # set once `Kind.is_current` has found that no migration changes its image
    _decoded: dict[str, Any]  # see `partition.objects.tracking.decoded_fields`; only if its kind has codecs
    _invisible: (
        Any  # stored data that the kind does not declare, see `partition.objects.schema.invisible`; or None
    )

    def __init__(self) -> None:
        raise TypeError(f"an object must be created with ctx.objects.create({type(self).__name__}, …)")

    @property
    def oid(self) -> ObjectId:
        """The object's 64-bit ID."""
        return ObjectId(self._oid)

    @property
    def ref(self) -> Ref[Self]:
        """A reference to this object, which can be stored in fields and sent in messages."""
        return Ref(self._oid)

    @property
    def named(self) -> str:
        """The name from which the ID is derived: the login name for a user object, empty if unnamed."""
        return self._named

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Object) and other.oid == self.oid

    def __hash__(self) -> int:
        return hash(self.oid)

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={value!r}" for name, value in self.__dict__.items())
        return f"<{type(self).__name__} {self._oid:016x} {fields}>"


class Transient:
    """The marker that `transient(default)` leaves in the class body."""

    __slots__ = ("default",)

    def __init__(self, default: Any) -> None:
        self.default = default


def transient[T](default: T) -> T:
    """Declare a field that bypasses the write-ahead log, for values that change often.

    A handler that changes only transient fields needs no commit. After a failover, these fields
    [roll back](realtime.md#snapshots-and-failovers) by at most half a second.

    Example:

        @plugin.kind("runner")
        class Runner(Object):
            medals: int = 0
            metres: int = transient(0)

        @plugin.method("race.run")
        def run(ctx: Context, me: Runner, metres: int) -> int:
            me.metres += metres
            return me.metres
    """
    return cast(T, Transient(default))


class Sensitive:
    """The marker that `sensitive(default)` leaves in the class body."""

    __slots__ = ("default",)

    def __init__(self, default: Any) -> None:
        self.default = default


def sensitive[T](default: T) -> T:
    """Declare a field whose value operators must not see, such as a password hash.

    Commands, the console and the change history mask the value, searches ignore it, and a user's export
    leaves it out. The database and its backups contain it. The same function marks a secret argument of
    `ctx.call`.

    Example:

        @plugin.kind("safe")
        class Safe(Object):
            combination: str = sensitive("")
    """
    return cast(T, Sensitive(default))


COUNTED: Final = "connserver.Counted"
Counted: TypeAlias = Annotated[T, COUNTED]
"""Declares that a field holds an amount or a bag of items.

[Undo](undo.md#later-changes) then merges it with later changes. Handlers and clients see the inner type.

Example:

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: Counted[int] = 0
"""


def copied(value: Any) -> Any:
    """A deep copy of lists and maps; other values are returned as they are."""
    if isinstance(value, dict):
        return {name: item if type(item) in IMMUTABLE_TYPES else copied(item) for name, item in value.items()}
    if isinstance(value, list):
        return [item if type(item) in IMMUTABLE_TYPES else copied(item) for item in value]
    return value
