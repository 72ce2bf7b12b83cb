"""What the methods of an entity need from the running handler. The worker implements it.

Entities reach the handler through a context variable, so that `self.x` and `self.walk_to(…)` need no `ctx`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from random import Random
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from connserver.plugin.context import Callback, Target

if TYPE_CHECKING:
    from connserver.world.avatar import Avatar
    from connserver.world.entity import Entity
    from connserver.world.instance import Instance
    from connserver.world.maps import TileMap
    from connserver.world.projectile import Projectile
    from connserver.world.state import WorldState

E = TypeVar("E", bound="Entity")
N = TypeVar("N", bound="Instance")


class EntityActions(Protocol):
    """The queries and effects of entities, in the running handler's transaction."""

    def neighbors(
        self, entity: Entity, kind: type[E] | tuple[type[E], ...], radius: float, limit: int | None = None
    ) -> list[E]:
        """See `Entity.neighbors`. Returns at most `limit` of them."""

    def find(self, entity: Entity, target: Target) -> Entity | None:
        """Return a read-only copy of a target that the entity's zone knows."""

    def create(self, kind: type[E], fields: Mapping[str, Any]) -> E:
        """Create an entity in the handler's partition."""

    def remove(self, entity: Entity) -> None:
        """See `Entity.remove`."""

    def emit(self, entity: Entity, event: str, radius: float, fields: Mapping[str, Any]) -> None:
        """See `Entity.emit`. A `radius` of 0 reaches everyone who sees the entity."""

    def send(self, entity: Entity, target: Target, method: Callback, arguments: Mapping[str, Any]) -> None:
        """See `Entity.send`."""

    def launch(
        self, entity: Entity, kind: type[Entity], toward: tuple[float, float], fields: Mapping[str, Any]
    ) -> None:
        """See `Entity.launch`."""

    def projectile(self, impact: bytes, zone: str, target: str) -> Projectile:
        """Return the projectile that a message about its hit describes."""

    def wake(self, entity: Entity) -> None:
        """See `Entity.wake`."""

    def track(self, avatar: Avatar, targets: Iterable[Target]) -> None:
        """See `Avatar.track`."""

    def require_own(self, entity: Entity, what: str) -> None:
        """Raise TypeError unless the entity is the handler's own, or one that it has spawned."""

    def clear_instance(self, world: str, place: str) -> None:
        """See `World.clear_instance`."""

    def instance_of(self, entity: Entity, kind: type[N]) -> N | None:
        """See `Instance.of`."""

    def owned_instances(self, world: str, user: Target) -> list[tuple[type[Instance], str]]:
        """Return the class and name of each instance that a user of the handler's partition owns."""

    def delete_avatar(self, world: str, name: str) -> None:
        """Run `on_delete` of a deleted user's avatar, and remove it."""

    def delete_instances(self, world: str, user: Target, places: Iterable[str]) -> None:
        """Clear the instances of a deleted user: those that it owns, and these unless another user does."""

    def export_instance(self, state: Instance, *, for_player: bool) -> dict[str, Any]:
        """Return the state of an instance, and for an operator its entities and changed tiles."""

    def export(self, entity: Entity, *, for_player: bool) -> dict[str, Any]:
        """Return an avatar's fields and position."""

    def avatar_of(self, world: str, user: Target) -> int:
        """Return the ID of a user's avatar if it has one, or 0. The user must be in the handler's
        partition.
        """


class RunningHandler(Protocol):
    """The part of `ctx` that entities use."""

    closed: bool
    now: float
    world_time: float
    present: float
    """The group's world time. The handler's can be earlier; see `connserver.world.avatar`."""

    @property
    def random(self) -> Random:
        """See `Context.random`."""

    @property
    def entities(self) -> EntityActions:
        """The queries and effects of entities."""

    def world_state(self, world: str) -> WorldState:
        """See `World.state`."""

    def terrain(self, world: str, place: str) -> TileMap:
        """Return the map of a place in an editable world."""


running: ContextVar[RunningHandler] = ContextVar("running")
"""The handler that is running, or that ran last."""
