"""Game-wide state, the gate and secrets. Every client mirrors the state."""

from __future__ import annotations

from connserver.admin import objects
from connserver.admin.plugins import plugin_secrets
from connserver.plugin import secrets
from partition.features import state_events
from partition.process import promotion
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.stored import Stored
from tests.simulation.whole.processes import Process

STATE = "live:live"


class Live(Feature):
    def __init__(self, run) -> None:
        super().__init__(run)
        self._secrets: dict[str, secrets.SecretSource] = {}
        """By worker, because real workers do not share the module's variable."""

    def patches(self) -> list[Patch]:
        return [
            (state_events, "GAME_STATE_EVENTS_PER_S", 20),
            (state_events, "BURST_S", 0.0),
            (promotion, "use_secrets", lambda source: self._secrets.update({Process.current.name: source})),
            (secrets, "_source", lambda name: self._secrets[Process.current.name](name)),
        ]

    @action(6)
    def bet(self, turn: Turn) -> None:
        turn.send("live.bet")

    @action(2)
    def win(self, turn: Turn) -> None:
        turn.send("live.win", live=STATE)

    @action(0.4, blocks=True)
    def close_gate(self, turn: Turn) -> None:
        self._set_gate(is_closed=True)
        self.run.scripts.sleep(turn.pick((0.1, 0.6)))
        self._set_gate(is_closed=False)

    @action(0.3, blocks=True)
    def set_secret(self, turn: Turn) -> None:
        plugin_secrets.set_secret(self.admin, "WORD", value="open sesame")
        turn.player.ask(
            "live.guess", lambda reply: require(reply["result"], "a secret differs"), word="open sesame"
        )

    def _set_gate(self, *, is_closed: bool) -> None:
        objects.put_object(self.admin, STATE, "live", {"is_closed": is_closed})

    def repair(self) -> None:
        if any(state["is_closed"] for state in self.run.stored().all("live")):
            self._set_gate(is_closed=False)

    def check_settled(self, stored: Stored) -> None:
        for state in stored.all("live"):
            for player in self.run.players:
                seen = player.mirrors.get("live", {})
                require(
                    seen.get("gold") == state["gold"], "a state's mirror differs", player.user, seen, state
                )
