"""Nothing stays in flight, gold and items are conserved, and requests run exactly once."""

from __future__ import annotations

from collections import Counter

from connserver.world.maps.chunks import read_changes
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import HOLDERS, Stored
from tests.simulation.whole.bots import SentRequest

IN_FLIGHT = (
    "cs.parcel",
    "cs.loan",
    "cs.waiting",
    "cs.call",
    "cs.job",
    "cs.sweep",
    "cs.erasure",
    "cs.entity.deletion",
)
GAME_TIMERS = (
    "swarm.ring",
    "swarm.arrive",
    "swarm.spurn",
    ".pay_wage",
    "lot.expire",
    ".roll",
    ".decay",
    "table.finish",
)
"""The game's own timers all end. Those of the parts do not."""
UNKNOWN_OUTCOMES = ("session_expired", "id_expired")


class Books(Feature):
    def check_settled(self, stored: Stored) -> None:
        for kind in IN_FLIGHT:
            require(not stored.all(kind), f"a {kind} remains", stored.by_id(kind))
        for timer in stored.all("cs.timer"):
            require(not timer["method"].endswith(GAME_TIMERS), "a timer does not run", timer)

    def check(self, stored: Stored) -> None:
        self._check_gold(stored)
        holders = stored.all(*HOLDERS)
        held = Counter(name for holder in holders for name in holder["items"])
        forged = Counter(name for holder in holders for name in holder["forged"])
        require(held == forged, "items are not conserved", f"extra {held - forged}", f"lost {forged - held}")
        # An erased player's name is used again, by a player with the same ID.
        reused = tuple(player.ref for player in self.run.players if player.name in self.run.erased)
        repeated = [key for key, times in stored.tickets.items() if times > 1 and not key.endswith(reused)]
        require(not repeated, "work has run twice", repeated)
        for player in self.run.players:
            for request in player.asked:
                if {"key", "dice"} <= request.message.keys() and request.reply:
                    self._check_reply(player, request, stored)

    def _check_gold(self, stored: Stored) -> None:
        surplus = sum(holder["gold"] - holder["minted"] for holder in stored.all(*HOLDERS))
        surplus += sum(state["gold"] for state in stored.all("live"))
        for chunk in stored.all("realm-chunk"):
            surplus += read_changes(chunk["changes"]).get("ground", []).count(ord("#"))
        require(surplus == 0, "gold is not conserved", f"{surplus:+}")

    def _check_reply(self, player: Player, request: SentRequest, stored: Stored) -> None:
        key = request.message["key"]
        if request.done:
            is_undone = key in self.run.feature(Undo).tickets
            require(stored.tickets[key] or is_undone, "an acknowledged request is lost", request)
            return
        is_unknown = request.reply["error"] in UNKNOWN_OUTCOMES or request.reply.get("code") == "parked"
        if not is_unknown and player.name not in self.run.erased:  # an erasure cancels an awaited `then`
            require(not stored.tickets[key], "a failed request has taken effect", request)
