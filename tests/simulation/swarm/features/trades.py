"""Transactions and large values. Reads are fresh, and clients mirror their user objects."""

from __future__ import annotations

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.stored import Fields, Stored


def pick_holder(turn: Turn, stored: Stored) -> str:
    """Choose an object to trade with. It may be gone when the request arrives."""
    kind = turn.pick(("player", "player", "guild", "hero", "loot"))
    return turn.pick(stored.references(kind) or stored.references("player"))


def _visible(user: Fields) -> object:
    """Return the shared values that no migration changes, with the order of the items."""
    return user["gold"], [(name, item["runes"]) for name, item in user["items"].items()], user["stock"]


class Trades(Feature):
    @action(8)
    def forge(self, turn: Turn) -> None:
        turn.send("trades.forge", then=lambda reply: self._read_back(turn))

    @action(20)
    def swap(self, turn: Turn) -> None:
        stored = self.run.stored()
        turn.send("trades.swap", others=[pick_holder(turn, stored) for _ in range(turn.pick((1, 1, 2, 3)))])

    @action(8)
    def engrave(self, turn: Turn) -> None:
        turn.send("trades.engrave", other=turn.pick(self.run.players).ref)

    @action(4)
    def write(self, turn: Turn) -> None:
        turn.player.ask("trades.write", dice=turn.dice)

    def _read_back(self, turn: Turn) -> None:
        def check(reply: Fields) -> None:
            is_removed = turn.key in self.run.feature(Undo).tickets or turn.player.name in self.run.erased
            require(reply["result"] or is_removed, "a read is stale", turn.key)

        for device in self.run.players:
            if device.name == turn.player.name:
                device.ask("trades.has_ticket", check, ticket=turn.key)

    def check_settled(self, stored: Stored) -> None:
        users = stored.by_id("player")
        for player in self.run.players:
            require(player.oid in users and "" in player.mirrors, "a player has no user object", player.user)
            seen = _visible(player.mirrors[""])
            actual = _visible(users[player.oid])
            require(seen == actual, "a user's mirror differs", player.user, seen, actual)
