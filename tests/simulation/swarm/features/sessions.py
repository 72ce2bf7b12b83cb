"""Players leave, and operators remove them. In the end, all are online and have their replies."""

from __future__ import annotations

from connserver.admin.players import details, moderation, privacy, sessions, users
from connserver.util.backoff import Backoff
from partition.features.sessions import erasures
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.stored import Stored


class Sessions(Feature):
    def patches(self) -> list[Patch]:
        return [(erasures, "RETRY_S", Backoff(0.3, 1.0))]

    @action(3)
    def disconnect(self, turn: Turn) -> None:
        turn.player.stay_away(turn.pick((0.0, 0.3, 1.8)))

    @action(0.5)
    def log_out(self, turn: Turn) -> None:
        turn.player.ask("logout")

    @action(1)
    def use_builtin(self, turn: Turn) -> None:
        turn.player.ask(turn.pick(("methods", "time", "ping")))

    @action(0.5, blocks=True)
    def kick(self, turn: Turn) -> None:
        sessions.kick_user(self.admin, turn.player.name)

    @action(0.5, blocks=True)
    def ban(self, turn: Turn) -> None:
        moderation.ban_user(self.admin, turn.player.name, 1)
        if turn.dice % 2:
            moderation.unban_user(self.admin, turn.player.name)

    @action(0.5, blocks=True)
    def mute(self, turn: Turn) -> None:
        moderation.mute_user(self.admin, turn.player.name, 1)

    @action(1, blocks=True)
    def change_roles(self, turn: Turn) -> None:
        users.change_roles(self.admin, turn.player.name, add=["moderator"])
        self.run.scripts.sleep(0.5)
        users.change_roles(self.admin, turn.player.name, remove=["moderator"])

    @action(1, blocks=True)
    def export(self, turn: Turn) -> None:
        turn.pick((privacy.export_user, details.show_user))(self.admin, turn.player.name)

    @action(1, blocks=True)
    def erase(self, turn: Turn) -> None:
        name = turn.pick([player.name for player in self.run.players if player.is_erasable])
        self.run.erased.add(name)
        privacy.erase_user(self.admin, name, timeout_s=0)

    def check_settled(self, stored: Stored) -> None:
        for player in self.run.players:
            require(player.online, "a player cannot log in", player.user, player.refusal)
            require(not player.open, "a request is not answered", player.user, player.open)
            sent = self.world.judge._last_event(int(player.token.partition(".")[0], 16))
            require(player.last_event == sent, "a direct event is lost", player.user, player.last_event, sent)
