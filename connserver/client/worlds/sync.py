"""The blocking form of a world, for `SyncClient`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, TypeVar

from connserver.client.bridge import Bridge, ExternalLoop, Wait
from connserver.client.sync_room import SyncMembership
from connserver.client.worlds.entity import Entity
from connserver.client.worlds.tiles import WorldMap
from connserver.client.worlds.world import World
from connserver.limits import CLIENT_EVENTS
from connserver.protocol.world_state import TrackedEntity, WorldEvent

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class EntitySnapshot:
    """A copy of an `Entity` at one moment, from `SyncWorld`.

    Example:

        game = SyncClient("127.0.0.1:9000", user="ann")
        hero = game.world("realm").me
        print(hero.x, hero.y, hero.fields)
    """

    id: str
    kind: str
    fields: dict[str, Any]
    x: float
    y: float
    moving: bool
    direction: float
    elevation: float | None = None


class SyncWorld(SyncMembership):
    """The blocking, thread-safe form of `World`, returned by `SyncClient.world`.

    The client's thread keeps it up to date, so its entities are copies, and events are polled.

    Example:

        game = SyncClient("127.0.0.1:9000", user="ann")
        realm = game.world("realm")
        realm.walk_to(40, 30)
        print([entity.kind for entity in realm.entities.values()], realm.events())
    """

    def __init__(self, world: World[Any], wait: Bridge | Wait) -> None:
        self._world = self._joined = world
        self._bridge = wait if isinstance(wait, Bridge) else ExternalLoop(wait)
        self._events: deque[WorldEvent] = deque(maxlen=CLIENT_EVENTS)
        world.on("event", self._events.append)

    @property
    def me(self) -> EntitySnapshot:
        """The player's avatar, including its private fields."""
        if self._bridge.game_loop:  # from the same instant, or a camera that follows it would jitter
            return self._read("view", self._take_view)[0]
        return self._bridge.run(lambda: _snapshot(self._world.me))

    @property
    def entities(self) -> dict[str, EntitySnapshot]:
        """The entities in view, by ID."""
        return self._bridge.read((self, "view"), self._take_view)[1]

    def of_kind(self, kind: str, /) -> list[EntitySnapshot]:
        """Return the entities of one kind that are in view."""
        return [entity for entity in self.entities.values() if entity.kind == kind]

    @property
    def map(self) -> WorldMap:
        """The map that the avatar is on. Its tiles load and change in the background."""
        return self._read("map", lambda: self._world.map)

    @property
    def state(self) -> Mapping[str, Any]:
        """As in `World`."""
        return self._read("state", lambda: self._world.state)

    @property
    def tracked(self) -> Mapping[str, TrackedEntity]:
        """As in `World`."""
        return self._read("tracked", lambda: self._world.tracked)

    @property
    def gone(self) -> str:
        """As in `World`. To return to the world, call `SyncClient.world` again."""
        return self._read("gone", lambda: self._world.gone)

    def events(self) -> list[WorldEvent]:
        """Return the events since the previous call, at most the latest 1,024."""
        return self._bridge.run(lambda: [self._events.popleft() for _ in range(len(self._events))])

    def walk_to(self, x: float, y: float, elevation: float | None = None) -> int:
        """Like `World.walk_to`."""
        return self._bridge.run(lambda: self._world.walk_to(x, y, elevation))

    def steer(self, dx: float, dy: float) -> None:
        """Like `World.steer`."""
        self._bridge.run(lambda: self._world.steer(dx, dy))

    def _take_view(self) -> tuple[EntitySnapshot, dict[str, EntitySnapshot]]:
        entities = {key: _snapshot(entity) for key, entity in self._world.entities.items()}
        return entities[self._world.me.id], entities

    def _read(self, name: str, reader: Callable[[], T]) -> T:
        """Read an attribute that is safe in any thread, because the world replaces its value as a whole."""
        return self._bridge.read((self, name), reader) if self._bridge.game_loop else reader()


def _snapshot(entity: Entity[Any]) -> EntitySnapshot:
    drawn = entity._drawn()
    time = entity._drawn_time()
    pose = *drawn.position(time), drawn.is_moving(time), drawn.direction(time), drawn.elevation(time)
    return EntitySnapshot(entity.id, entity.kind, deepcopy(entity.fields), *pose)
