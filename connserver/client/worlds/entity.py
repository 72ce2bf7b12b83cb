"""An entity in a client's view."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, cast

from connserver.client.shares import S
from connserver.client.worlds.trajectory import Trajectory, is_teleport
from connserver.protocol.world_state import SeenEntity


class Entity(Generic[S]):
    """An entity in view, from `World.entities`. The object stays the same until the entity leaves.

    `id` is its ID, which methods accept as a reference, and `kind` is the name of its kind. Positions are in
    tiles. An entity is decoded only when it is read, and smoothed from the first use of `x`, `y`, `moving` or
    `direction`, so bots that use `position` stay cheap.

    Example:

        realm = await me.world("realm")
        for entity in realm.entities.values():
            print(entity.kind, entity.x, entity.y, entity.fields)
    """

    __slots__ = ("_departure", "_drawn_time", "_now", "_seen", "_trajectory", "id", "kind")

    def __init__(self, seen: SeenEntity, now: Callable[[], float], drawn_time: Callable[[], float]) -> None:
        self.id = seen.id
        self.kind = seen.kind
        self._seen = seen
        self._now = now
        self._drawn_time = drawn_time
        self._trajectory: Trajectory | None = None
        self._departure: object = None
        """The delayed frame that removes it, if any."""

    def __repr__(self) -> str:
        return f"<Entity {self.kind} {self.id} {self.fields}>"

    @property
    def fields(self) -> S:
        """Its public fields, and for the avatar also the private ones and `speed`. Do not modify them."""
        return cast(S, self._seen.fields)  # as for `Shares.shared`, `cs-cluster types` supplies the type

    @property
    def position(self) -> tuple[float, float]:
        """Where the server has it now, as far as the client knows: without prediction or smoothing."""
        return self._seen.route.position(self._now())

    @property
    def x(self) -> float:
        """The x at which to draw it now. The avatar is predicted, and other entities are slightly delayed."""
        return self._drawn().position(self._drawn_time())[0]

    @property
    def y(self) -> float:
        """The y at which to draw it now. It points down."""
        return self._drawn().position(self._drawn_time())[1]

    @property
    def elevation(self) -> float | None:
        """The y in the scene at which to draw it now, if the map has floors."""
        return self._drawn().elevation(self._drawn_time())

    @property
    def moving(self) -> bool:
        """Whether it is drawn walking."""
        return self._drawn().is_moving(self._drawn_time())

    @property
    def direction(self) -> float:
        """The direction of its current or last movement, in radians: 0 is right, and π/2 is down."""
        return self._drawn().direction(self._drawn_time())

    def _drawn(self) -> Trajectory:
        if self._trajectory is None:
            self._trajectory = Trajectory(self._seen.route)
        return self._trajectory

    def _follow_route(self) -> None:
        """Blend over to the server's route, if the entity is being drawn and the route is new."""
        if self._trajectory is not None and (route := self._seen.route) is not self._trajectory.route:
            time = self._drawn_time()
            has_teleported = is_teleport(self._trajectory.route, route)
            self._trajectory.add(route, max(route.start, time), time, has_teleported=has_teleported)
