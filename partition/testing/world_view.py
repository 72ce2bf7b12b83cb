"""What a client of a `TestWorld` sees of a world, and its inputs."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from connserver.client.worlds.tiles import WorldMap
from connserver.errors import ClientError
from connserver.protocol.elevations import elevated, elevation_of
from connserver.protocol.headings import nearest_of_eight, to_heading
from connserver.protocol.model import Message, Value
from connserver.protocol.world_state import SeenEntity, WorldEvent, WorldState

if TYPE_CHECKING:
    from connserver.world import TileMap
    from partition.testing.client import Client


class SeenMap(str):
    """The name of a map, with the tiles that a client has of it."""

    _tiles: WorldMap | TileMap

    def tile(self, layer: str, x: float, y: float) -> int | None:
        """Return the tile ID at a point, or None if the client does not have it."""
        return self._tiles.tile(layer, x, y)

    def is_free(self, x: float, y: float, elevation: float | None = None) -> bool | None:
        """Return whether a point is walkable, or None if the client does not have its tile."""
        if isinstance(self._tiles, WorldMap):
            return self._tiles.is_free(x, y, elevation)
        return self._tiles.floor_at(elevated(x, y, elevation)).is_free(x, y)

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)  # a copy is only the name


class WorldView:
    """A test client's view of a world, returned by `Client.world`. It changes as `TestWorld.advance` runs.

    Entities are dicts of their visible fields, with `id`, `kind`, `x` and `y`. On a map with floors, they
    also have `elevation`.

    Example:

        from connserver import Plugin
        from connserver.world import Avatar, TileMap, World

        plugin = Plugin("park", "1.0")
        park = World(plugin, "park", TileMap.empty(64, 64))

        @park.avatar("walker")
        class Walker(Avatar):
            pass

        world = TestWorld([plugin])
        ann = world.login("ann").world("park")
        ann.walk_to(40, 30)
        world.advance(5)
        assert (ann.me["x"], ann.me["y"]) == (40, 30)
    """

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._state = WorldState()
        self._events: list[WorldEvent] = []
        self._unacknowledged: list[tuple[int, str, Message]] = []
        self._last_input = 0

    @property
    def me(self) -> dict[str, Any]:
        """The player's avatar, including its private fields."""
        return self._describe(self._state.entities[self._state.avatar])

    @property
    def map(self) -> SeenMap:
        """The name of the avatar's map, as a string that also has `tile(layer, x, y)` and `is_free(x, y)`.

        In an editable world, both return None for tiles that the client does not have.
        """
        description = self._state.description["map"]
        seen = SeenMap(description["name"])
        world = self._client._cluster.plugins.worlds.get(self._name)
        fixed = None if world is None or description.get("editable") else world.declared.named_maps.get(seen)
        seen._tiles = fixed or WorldMap(description, self._state.chunks)
        return seen

    @property
    def instance(self) -> str:
        """The name of the instance of that map, or "" for the shared one."""
        return str(self._state.description["map"]["instance"])

    @property
    def state(self) -> dict[str, Any]:
        """The fields of the world-wide state."""
        return deepcopy(self._state.state)

    @property
    def tracked(self) -> dict[str, dict[str, Any]]:
        """The entities that the avatar tracks, by ID, each with `map`, `instance`, `x` and `y`."""
        return {key: asdict(entity) for key, entity in self._state.tracked.items()}

    def entities(self, kind: str = "") -> list[dict[str, Any]]:
        """Return the other entities in view, or those of one kind, nearest first."""
        me = self.me
        state = self._state
        others = [e for e in state.entities.values() if e.id != state.avatar and kind in ("", e.kind)]
        return sorted(
            map(self._describe, others), key=lambda e: (e["x"] - me["x"]) ** 2 + (e["y"] - me["y"]) ** 2
        )

    def events(self) -> list[WorldEvent]:
        """Return the events since the previous call, each with `name`, `entity`, `x`, `y` and `fields`."""
        events, self._events = self._events, []
        return events

    def call(self, method: str, /, **fields: Any) -> dict[str, Any]:
        """Call a method of the avatar, and return the reply."""
        return self._client.call(method, room=self._name, **fields)

    def input(self, method: str, /, **fields: Any) -> None:
        """Send an input to a fast method of the avatar. If it is rejected, `Client.events` has the reason."""
        self._last_input += 1
        self._unacknowledged.append((self._last_input, method, self._client._as_sent(fields)))
        self._send(self._unacknowledged[-1:])
        self._client._cluster.settle()

    def walk_to(self, x: float, y: float, elevation: float | None = None) -> None:
        """Send the input `avatar.walk`, as a click on this point does. `elevation` chooses a floor."""
        self.input("avatar.walk", x=x, y=y, **({} if elevation is None else {"elevation": elevation}))

    def steer(self, dx: float, dy: float) -> None:
        """Send `avatar.steer` for any vector, as a client library does.

        The avatar walks in that direction for up to two seconds; (0, 0) stops.
        """
        dx, dy = to_heading(dx, dy)
        if not self._state.description.get("any_angle"):
            dx, dy = nearest_of_eight(dx, dy)
        self.input("avatar.steer", dx=dx, dy=dy)

    def leave(self) -> None:
        """Leave the world. Raises `ClientError` if the client is not in it."""
        reply = self._client.call("room.leave", room=self._name)
        if reply["status"] != 0:
            raise ClientError(str(reply["error"]), str(reply["reason"]))

    def _describe(self, entity: SeenEntity) -> dict[str, Any]:
        x, y = point = entity.route.position(self._client._cluster.now)
        floor = {} if elevation_of(point) is None else {"elevation": elevation_of(point)}
        return {**floor, **deepcopy(entity.fields), "id": entity.id, "kind": entity.kind, "x": x, "y": y}

    def _send(self, inputs: list[tuple[int, str, Message]]) -> None:
        if not self._state.zone:
            return  # the next full frame resends them
        for number, method, fields in inputs:
            frame: list[Value] = [self._state.zone, number, method, fields, 0.0]
            self._client._cluster.gateway.queue_input(self._client, frame)

    def _receive(self, frame: Message) -> None:
        changes = self._state.apply(frame)
        if changes is not None:
            self._events += changes.events
            self._unacknowledged = [
                pending for pending in self._unacknowledged if pending[0] > self._state.ack
            ]
            if changes.is_full:
                self._send(self._unacknowledged)

    def _checkpoint(self) -> tuple[Any, ...]:
        return deepcopy((self._state, self._events, self._unacknowledged, self._last_input))

    def _restore(self, checkpoint: tuple[Any, ...]) -> None:
        self._state, self._events, self._unacknowledged, self._last_input = deepcopy(checkpoint)
