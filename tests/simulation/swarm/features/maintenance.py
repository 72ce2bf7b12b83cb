"""Maintenance and drains. No clock runs while its player is kept out, and each runs out afterwards."""

from __future__ import annotations

from connserver.admin import objects
from partition.features.scheduling import gate_polls
from partition.features.sessions.auth import gate
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.live import STATE
from tests.simulation.swarm.stored import Stored

TOLERATED_GRAINS = 1
"""In each maintenance, one that was due before the gate's poll can still fall, or be retried."""


class Maintenance(Feature):
    def patches(self) -> list[Patch]:
        return [(gate, "MIN_RETRY_MS", 200), (gate_polls, "RECONNECT_GRACE_S", 0.2)]

    @action(5)
    def turn_hourglass(self, turn: Turn) -> None:
        room = f"hourglass:{turn.key}"
        if turn.dice % 2:
            turn.player.join(room)
        else:
            turn.player.ask("room.join", lambda reply: turn.player.leave_room(room), room=room)

    @action(0.8, blocks=True)
    def close(self, turn: Turn) -> None:
        self.turn_hourglass(turn)
        self.run.scripts.sleep(0.2)
        self._put(is_closed=True)
        self.run.scripts.sleep(turn.pick((0.8, 2.0)))
        self._put(is_closed=False)

    @action(0.5, blocks=True)
    def drain(self, turn: Turn) -> None:
        self._put(is_draining=True)
        self.run.scripts.sleep(turn.pick((0.2, 1.0)))
        self._put(is_draining=False)

    def _put(self, **fields: bool) -> None:
        objects.put_object(self.admin, STATE, "live", fields)

    def repair(self) -> None:
        if any(state["is_draining"] for state in self.run.stored().all("live")):
            self._put(is_draining=False)

    def check_settled(self, stored: Stored) -> None:
        for record in stored.all("cs.time"):
            require(not record.keys() & {"maintenance", "paused_since"}, "maintenance does not end", record)
            require(not record.get("reasons"), "a drain does not end", record)
        for hourglass in stored.all("hourglass"):
            require(not hourglass["grains"], "a match stays paused", hourglass)

    def check(self, stored: Stored) -> None:
        for hourglass in stored.all("hourglass"):
            stolen = hourglass["most_stolen"]
            require(stolen <= TOLERATED_GRAINS, "a clock runs during maintenance", hourglass)
            require(hourglass["error_s"] < 0.001, "a timer runs before its deadline", hourglass)
