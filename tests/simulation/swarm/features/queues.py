"""Later calls, hooks and joins wait behind parked ones, which the game asserts. None is lost."""

from __future__ import annotations

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Stored

BOOTH = "booth:a"
CALLS_PER_DEAL = 3
PAUSE_S = 0.2


class Queues(Feature):
    def prepare(self) -> None:
        for player in self.run.players[:4]:
            player.join(BOOTH)

    @action(6)
    def haggle(self, turn: Turn) -> None:
        turn.send("queues.haggle", name=turn.pick(("north", "south")))

    @action(1)
    def haggle_behind_parked_call(self, turn: Turn) -> None:
        self.run.feature(Handlers).break_handler("swarm.open_deal")
        self.haggle(turn)

    @action(3, blocks=True)
    def rejoin(self, turn: Turn) -> None:
        self._enter(turn.player)
        if turn.dice % 2:
            self.run.feature(Handlers).break_handler("booth.on_leave")
        self._leave(turn.player)
        turn.player.join(BOOTH)

    @action(1, blocks=True)
    def leave_behind_parked_hook(self, turn: Turn) -> None:
        self._enter(turn.player)
        self.run.feature(Handlers).break_handler("booth.on_lost")
        turn.player.stay_away(PAUSE_S)
        self.run.scripts.sleep(3 * PAUSE_S)
        self._leave(turn.player)

    def _enter(self, player: Player) -> None:
        player.join(BOOTH)
        self.run.scripts.sleep(PAUSE_S)

    def _leave(self, player: Player) -> None:
        if player.rooms_of("booth"):
            player.leave_room(BOOTH)
        self.run.scripts.sleep(PAUSE_S)

    def check(self, stored: Stored) -> None:
        steps = {key: count for stall in stored.all("stall") for key, count in stall["steps"].items()}
        for player in self.run.players:
            for request in player.asked:
                if request.message["msg"] == "queues.haggle" and request.done:
                    key = request.message["key"]
                    require(steps.get(key) == CALLS_PER_DEAL, "a queued call is lost", request)
        for lost in stored.all("cs.discarded"):
            require(not lost["failure"]["method"].startswith("booth."), "a hook is discarded", lost)
