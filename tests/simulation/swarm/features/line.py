"""A limit on players. `Sessions` checks that all get in once it leaves exactly enough room for them."""

from __future__ import annotations

from connserver.admin.players import player_limit
from partition.features.sessions.auth import waiting_logins
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.stored import Stored


class Line(Feature):
    def patches(self) -> list[Patch]:
        return [(waiting_logins, "LINE_HOLD_S", 1.5)]

    def inherit(self, former: Line) -> None:
        self.has_steps |= former.has_steps  # a restore brings back the backup's limit

    @action(1, blocks=True)
    def fill(self, turn: Turn) -> None:
        player_limit.limit_players(self.admin, len(self.run.players) - turn.pick((1, 2)))
        turn.player.ask("logout")
        self.run.scripts.sleep(turn.pick((0.5, 2.0)))
        player_limit.limit_players(self.admin, turn.pick((0, len(self.run.players))))

    @action(0.5, blocks=True)
    def pass_slot(self, turn: Turn) -> None:
        player_limit.limit_players(self.admin, len(self.run.players))
        turn.player.ask("logout", next=turn.player.name)

    def repair(self) -> None:
        if not self.has_steps:
            return
        has_restores = self.run.life > 0 or not self.run.is_last
        if has_restores:  # their customers never log out, and so keep further slots
            player_limit.limit_players(self.admin, 0)
        elif 0 < player_limit.occupancy(self.admin).limit < len(self.run.players):
            player_limit.limit_players(self.admin, len(self.run.players))

    def check_settled(self, stored: Stored) -> None:
        limits = {record["limit"] for record in stored.all("cs.player_limit")}
        require(len(limits) <= 1, "groups have different limits on players", limits)
