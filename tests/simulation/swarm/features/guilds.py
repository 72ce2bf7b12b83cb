"""Named objects come and go. A search finds exactly what is stored."""

from __future__ import annotations

from typing import Any

from connserver.protocol.ids import format_oid
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.stored import Stored

GUILDS = ("guild:owls", "guild:foxes", "guild:eels")
HOUSES = ("York", " YORK", "Tudor", "Stuart")
SEARCHED_KINDS = ("player", "guild", "lot")


class Guilds(Feature):
    @action(10)
    def donate(self, turn: Turn) -> None:
        turn.send("guilds.donate", guild=turn.pick(GUILDS))

    @action(4)
    def plunder(self, turn: Turn) -> None:
        turn.send("guilds.plunder", guild=turn.pick(GUILDS))

    @action(4)
    def found(self, turn: Turn) -> None:
        turn.send("guilds.found", title=turn.pick(HOUSES))

    @action(3)
    def disband(self, turn: Turn) -> None:
        if houses := self.run.stored().references("house"):
            turn.send("guilds.disband", house=turn.pick(houses))

    @action(8)
    def sell(self, turn: Turn) -> None:
        turn.send("guilds.sell")

    @action(4)
    def buy(self, turn: Turn) -> None:
        if lots := self.run.stored().references("lot"):
            turn.send("guilds.buy", lot=turn.pick(lots))

    @action(3)
    def search(self, turn: Turn) -> None:
        turn.player.ask("guilds.search", kind=turn.pick(SEARCHED_KINDS))
        turn.player.ask("guilds.browse", dice=turn.dice)

    def check_settled(self, stored: Stored) -> None:
        for kind in SEARCHED_KINDS if self.has_steps else ():
            expected = sorted([fields["gold"], format_oid(oid)] for oid, fields in stored.by_id(kind).items())
            rows = self._search_all(kind)
            require(rows == expected, "a search differs from the stored objects", kind, rows, expected)

    def _search_all(self, kind: str, after: str | None = None) -> list[Any]:
        page = self.run.call(self.run.players[0], "guilds.search", kind=kind, after=after)
        return page["items"] + (self._search_all(kind, page["next"]) if page["next"] else [])
