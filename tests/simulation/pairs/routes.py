"""Makes the commands' node hear of a split late, so that only the workers can refuse a stale request."""

from __future__ import annotations

from typing import Any

from connserver.cluster.admin_api.stamp import Stamp
from connserver.cluster.messages import AdminReply
from partition.serving.primary import Primary
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.world import World

LAG_S = 0.3


class LaggingRoutes:
    def __init__(self, world: World) -> None:
        self._world = world
        self._lags_until = 0.0
        self._routes: AdminReply | None = None

    @property
    def _is_lagging(self) -> bool:
        return self._world.now < self._lags_until

    def as_known(self, routes: AdminReply) -> AdminReply:
        """Return these routes, or those from before a recent split."""
        if self._routes is None or not self._is_lagging:
            self._routes = routes
        return self._routes

    def patches(self) -> list[Patch]:
        split_now = Primary._split_now
        require_current = Stamp.require_current

        def split_unnoticed(*arguments: Any) -> None:
            self._lags_until = self._world.now + LAG_S
            split_now(*arguments)

        def require_known(*arguments: Any, **named: Any) -> None:
            if not self._is_lagging:
                require_current(*arguments, **named)

        return [(Primary, "_split_now", split_unnoticed), (Stamp, "require_current", require_known)]
