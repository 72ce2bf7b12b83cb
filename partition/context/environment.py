"""What a callback's context needs from outside its transaction: plugins, the log, sessions and rooms."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final, Protocol, cast

from msgspec import Struct

from connserver.errors import Refused
from connserver.plugin.context import Topology
from connserver.plugin.rooms import Member
from connserver.protocol.model import Message
from connserver.protocol.objects import Object, copied
from connserver.world import Entity, TileMap
from partition.context.views import (
    Smoothing,
)
from partition.declared.plugin_table import PluginTable
from partition.declared.world_table import Classes, StateKind
from partition.kernel.handlers.blocked import Participant
from partition.messages.callers import Caller

if TYPE_CHECKING:
    from partition.context.context import RunContext

OnLog = Callable[[str, str, str, dict[str, Any]], None]
"""Called with the level, plugin, message and fields of a plugin's log entry."""

FAILED_CALLS: Final = "cs.failed-calls"
"""The `kind` of a sweep that searches for failed calls, and its argument that says for which."""


class People(Protocol):
    """The sessions and rooms of the dispatcher's group, as callbacks see them."""

    def is_online(self, user: int) -> bool:
        """Whether a client of this user is connected."""

    def is_present(self, user: int) -> bool:
        """Whether this user has a client that no hook has reported as gone."""

    def is_reachable(self, user: int) -> bool:
        """Whether a call of this user is likely to be answered soon."""

    def is_owed(self, user: int) -> bool:
        """Whether a payment or other failed work has yet to reach this user."""

    def is_newcomer(self, user: int) -> bool:
        """Whether this user is known to have no progress."""

    def is_restoring(self) -> bool:
        """Whether a restore's ledger is still being applied."""

    def payments(self, user: int) -> list[Message]:
        """The payments and refunds of this user that the ledger has, the oldest first."""

    def members(self, room: str) -> list[Member]:
        """The members of a room that has an object, in the order of their names."""

    def member(self, room: str, user: int) -> Member | None:
        """A user's membership in a room that has an object, or None if the user is not a member."""

    def member_at(self, room: int, session: int) -> Member | None:
        """A session's membership in the room with this object, or None."""

    def readings(self, room: int | None, user: int) -> dict[str, Any] | None:
        """The readings of a user in the room with this object, or of one who joins or watches; else None."""

    def spectators(self, room: str) -> list[Member]:
        """The spectators of a room that has an object, sorted by name."""

    def is_paused(self, room: int) -> bool:
        """Whether maintenance has paused the room with this object."""

    def drain_refusal(self, kind: str) -> Refused | None:
        """Why no match of this kind may start."""

    def is_private(self, room: str) -> bool:
        """Whether a room of this group is private."""

    def roles(self, user: int) -> frozenset[str]:
        """The roles that a user has in its sessions, and from operators."""

    def claims(self, session: int) -> Message:
        """The claims with which a session logged in."""

    def address(self, caller: Caller) -> str:
        """The IP address of the client that caused a callback, or ""."""

    def rewind(self, room: Object, smoothing: Smoothing, at: float, now: float) -> dict[str, Any]:
        """Copies of the entries of a room's fast field, as its clients drew them at a time."""


class Terrain(Protocol):
    """The map of one place in an editable world."""

    in_units: TileMap


class TileUse(Participant, Protocol):
    """The tiles that a running handler has read and changed."""

    def set_footprint(self, entity: Entity, is_present: bool) -> None:
        """Let an entity that the handler spawns cover its tiles, or free those of one that it removes."""


class Terrains(Protocol):
    """The maps of a group's editable worlds."""

    def open(self, context: RunContext, world: str, place: str) -> Terrain:
        """Return the map of a place for a callback."""


class Zones(Protocol):
    """The zones of the dispatcher's group, as callbacks see them."""

    @property
    def terrains(self) -> Terrains:
        """The maps of editable worlds."""

    def read(self, body: int) -> Entity | None:
        """Return the entity that is stored under an ID, if any."""

    def missing_map(self, body: int) -> str:
        """Describe the undeclared map that hides an entity, or return ""."""

    def prepare(self, body: int) -> None:
        """Load the zone of a callback's target, if that is an entity."""

    def neighbors(
        self, entity: Entity, cls: Classes, radius: float, limit: int | None, now: float
    ) -> list[Entity]:
        """See `Entity.neighbors`."""

    def find(self, entity: Entity, key: str, now: float) -> Entity | None:
        """Return a read-only copy of an entity that this one's zone knows."""

    def instances_of(self, world: str, user: int) -> dict[str, bool]:
        """Return the zones that are deleted with a user of this group, and whether it is their owner."""

    def export_contents(self, world: str, zone: str) -> dict[str, Any]:
        """Return the entities and changed tiles of an instance of this group."""

    def avatar_of(self, world: str, user: int) -> int:
        """Return the ID of the avatar of a user of this group, or 0 if it has none."""


class States(Protocol):
    """The group's copies of the game's states."""

    def read(self, state: StateKind) -> Object:
        """See `Context.state`."""


class Nobody:
    """The `People` of a dispatcher without a group."""

    def is_online(self, user: int) -> bool:
        """Always false."""
        return False

    def members(self, room: str) -> list[Member]:
        """Always empty."""
        return []

    def member(self, room: str, user: int) -> Member | None:
        """Always None."""
        return None

    def member_at(self, room: int, session: int) -> Member | None:
        """Always None."""
        return None

    def readings(self, room: int | None, user: int) -> dict[str, Any] | None:
        """Always None."""
        return None

    def spectators(self, room: str) -> list[Member]:
        """Always empty."""
        return []

    def roles(self, user: int) -> frozenset[str]:
        """Always empty."""
        return frozenset()

    def is_present(self, user: int) -> bool:
        """Always false."""
        return False

    def is_reachable(self, user: int) -> bool:
        """Always false."""
        return False

    def is_owed(self, user: int) -> bool:
        """Always false."""
        return False

    def is_newcomer(self, user: int) -> bool:
        """Always false."""
        return False

    def is_restoring(self) -> bool:
        """Always false."""
        return False

    def payments(self, user: int) -> list[Message]:
        """Always empty."""
        return []

    def is_private(self, room: str) -> bool:
        """Always false."""
        return False

    def is_paused(self, room: int) -> bool:
        """Always false."""
        return False

    def drain_refusal(self, kind: str) -> Refused | None:
        """Always None."""
        return None

    def claims(self, session: int) -> Message:
        """Always empty."""
        return {}

    def address(self, caller: Caller) -> str:
        """Always empty."""
        return ""

    def rewind(self, room: Object, smoothing: Smoothing, at: float, now: float) -> dict[str, Any]:
        """The current entries, because nothing was published."""
        return cast("dict[str, Any]", copied(room.__dict__[smoothing.field]))


class CallbackEnvironment(Struct, frozen=True):
    """What all calls of a dispatcher share."""

    plugins: PluginTable
    random: Random
    on_log: OnLog
    people: People
    level: int
    topology: Topology
    zones: Zones | None = None
    stopped_s: Callable[[float], float] = lambda since: 0.0
    states: States | None = None
