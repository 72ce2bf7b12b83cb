"""`Difference`: one way in which a version may read a value otherwise than its writer meant it."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final

from msgspec import Struct

from partition.versions.compatibility.shapes import Path, Shape, values_at


class Effect(Enum):
    """What the new version does with the values that a difference affects."""

    REJECTS = auto()
    """It may be unable to read them."""
    UNLISTED = auto()
    """It rejects them, because an enum or a `Literal` lacks them."""
    LIMITS = auto()
    """They may violate a constraint, which rejects an argument but leaves a field readable."""
    MISREADS = auto()
    """It reads them with another meaning."""
    HIDES = auto()
    """It ignores a member that it does not declare."""
    LOSES = auto()
    """Like HIDES, but that stops an update even without an edition."""
    MIGRATES = auto()
    """It runs a migration, which may fail."""
    DROPS = auto()
    """A migration deletes them."""
    CONVERTS = auto()
    """It converts them in place, which misses those that have the new type too."""
    COLLIDES = auto()
    """It renames a member, which is lost if the new name has a value too."""
    ONE_WAY = auto()
    """It migrates them, but the old version cannot read the result."""


SILENT: Final = (Effect.MISREADS, Effect.LOSES)
HARMFUL: Final = (*SILENT, Effect.UNLISTED, Effect.REJECTS, Effect.LIMITS)
"""The effects of edits that lack a migration, the most specific first."""


class Place(Struct, frozen=True):
    """Where a value is in the `old` and in the `new` version.

    It belongs to the `member` of the class or handler `owner`. `schema` is that of a kind's next migration.
    `is_converted`: a migration's function may change it.
    """

    old: Path = ()
    new: Path = ()
    owner: str = ""
    member: str = ""
    schema: int = 0
    is_converted: bool = False

    def __str__(self) -> str:
        return f"{self.owner}.{self.member}"

    def migration(self, option: str) -> str:
        """Tell the game's author how to declare a migration of the owner."""
        if self.schema and self.is_converted:  # a schema can have only one migration
            line = f"plugin.migrate({self.owner}, to={self.schema})"
            return f"extend {line} with {option} (if it is a function, let that do so)"
        if self.schema:
            line = f"plugin.migrate({self.owner}, to={self.schema}, {option})"
            return f"declare {self.owner} with schema={self.schema}, and add {line}"
        return f"add plugin.migrate({self.owner}, {option})"


class Difference(Struct, frozen=True):
    """`affects` selects the values at the `place`. Those are records if a member of the shape `removed` goes.

    `added` are the new members beside it, and the `receivers` among them can hold its plain values.
    `new_name` is set if it is the only removed member, and there is only one new.
    """

    effect: Effect
    place: Place
    change: str
    remedy: str = ""
    affects: Callable[[Any], bool] = lambda value: True
    removed: Shape | None = None
    added: tuple[str, ...] = ()
    receivers: tuple[str, ...] = ()
    new_name: str = ""

    def is_in(self, before: Any, after: Any) -> bool:
        """Whether it affects an object or a call, given its values before and after the migrations.

        A migration that changes the values at a place is trusted to preserve their meaning.
        """
        place = self.place
        if self.effect in (Effect.LOSES, Effect.COLLIDES):
            return any(
                self.affects(each)
                and not (place.is_converted and any(name in each for name in self.receivers))
                for each in values_at(after, place.new)
            )
        values = values_at(before, place.old)
        return any(map(self.affects, values)) and not (
            place.is_converted and values_at(after, place.new) != values
        )
