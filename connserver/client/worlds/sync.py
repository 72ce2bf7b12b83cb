"""The blocking form of a world, for `SyncClient`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from connserver.client.worlds.entity import Entity
from connserver.client.worlds.tiles import WorldMap
from connserver.client.worlds.world import World
from connserver.limits import CLIENT_EVENTS
from connserver.protocol.model import Message, Value
from connserver.protocol.world_state import TrackedEntity, WorldEvent

T = TypeVar("T")


class Wait(Protocol):
    """Runs a coroutine in the client's thread. `what` begins the message of a timeout."""

    def __call__(self, work: Coroutine[Any, Any, T], what: str) -> T: ...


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


class SyncWorld:
    """The blocking, thread-safe form of `World`, returned by `SyncClient.world`.

    The client's thread keeps it up to date, so its entities are copies, and events are polled.

    Example:

        game = SyncClient("127.0.0.1:9000", user="ann")
        realm = game.world("realm")
        realm.walk_to(40, 30)
        print([entity.kind for entity in realm.entities.values()], realm.events())
    """

    def __init__(self, world: World[Any], wait: Wait) -> None:
        self._world = world
        self._wait = wait
        self._events: deque[WorldEvent] = deque(maxlen=CLIENT_EVENTS)
        world.on("event", self._events.append)

    @property
    def me(self) -> EntitySnapshot:
        """The player's avatar, including its private fields."""
        return self._run(lambda: _snapshot(self._world.me))

    @property
    def entities(self) -> dict[str, EntitySnapshot]:
        """The entities in view, by ID."""
        return self._run(lambda: {key: _snapshot(entity) for key, entity in self._world.entities.items()})

    @property
    def map(self) -> WorldMap:
        """The map that the avatar is on."""
        return self._world.map

    @property
    def state(self) -> Mapping[str, Any]:
        """As in `World`."""
        return self._world.state

    @property
    def tracked(self) -> Mapping[str, TrackedEntity]:
        """As in `World`."""
        return self._world.tracked

    @property
    def gone(self) -> str:
        """As in `World`. To return to the world, call `SyncClient.world` again."""
        return self._world.gone

    def events(self) -> list[WorldEvent]:
        """Return the events since the previous call, at most the latest 1,024."""
        return self._run(lambda: [self._events.popleft() for _ in range(len(self._events))])

    def walk_to(self, x: float, y: float, elevation: float | None = None) -> int:
        """Like `World.walk_to`."""
        return self._run(lambda: self._world.walk_to(x, y, elevation))

    def steer(self, dx: float, dy: float) -> None:
        """Like `World.steer`."""
        self._run(lambda: self._world.steer(dx, dy))

    def input(self, method: str, /, **fields: Value) -> int:
        """Like `World.input`."""
        return self._run(lambda: self._world.input(method, **fields))

    def call(self, method: str, /, **fields: Value) -> Message:
        """Call a method of the avatar. It raises as `SyncClient.call` does."""
        return self._wait(self._world.call(method, **fields), f"{method}: no answer")

    def leave(self) -> None:
        """Leave the world."""
        self._wait(self._world.leave(), f"leaving {self._world.name}: no answer")

    def _run(self, function: Callable[[], T]) -> T:
        async def run() -> T:
            return function()

        return self._wait(run(), f"world {self._world.name}: the client's thread has not responded")


def _snapshot(entity: Entity[Any]) -> EntitySnapshot:
    fields = deepcopy(entity.fields)
    return EntitySnapshot(
        entity.id, entity.kind, fields, entity.x, entity.y, entity.moving, entity.direction, entity.elevation
    )
