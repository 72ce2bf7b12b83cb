"""Calls, timers, jobs and sweeps. Whatever a committed request has begun, ends exactly once."""

from __future__ import annotations

from collections import Counter

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.trades import pick_holder
from tests.simulation.swarm.stored import Fields, Stored

PROMISES = (".call", ".ask", ".timer", ".job", ".sweep")
"""The methods of users and of avatars that stamp `KEY.end` later."""


class Promises(Feature):
    @action(12)
    def call(self, turn: Turn) -> None:
        turn.send("promises.call", to=pick_holder(turn, self.run.stored()))

    @action(2)
    def ask(self, turn: Turn) -> None:
        turn.send("promises.ask", to=turn.pick(self.run.players).ref)

    @action(8)
    def timer(self, turn: Turn) -> None:
        turn.send("promises.timer", to=turn.pick(self.run.players).ref)

    @action(8)
    def job(self, turn: Turn) -> None:
        turn.send(turn.pick(("promises.job", "promises.job", "promises.thread")))

    @action(2)
    def sweep(self, turn: Turn) -> None:
        turn.send("promises.sweep")

    def check(self, stored: Stored) -> None:
        erased = {player.ref for player in self.run.players if player.name in self.run.erased}
        for player in self.run.players:
            for message in (request.message for request in player.asked):
                if message["msg"].endswith(PROMISES) and erased.isdisjoint((player.ref, message.get("to"))):
                    self._check_promise(message, stored.tickets, erased)

    def _check_promise(self, message: Fields, tickets: Counter[str], erased: set[str]) -> None:
        key = message["key"]
        require(
            tickets[key] == tickets[f"{key}.end"], "promised work is lost or unasked", message, tickets[key]
        )
        if message["msg"] == "promises.sweep" and tickets[f"{key}.complete"]:
            missed = {each.ref for each in self.run.players if not tickets[f"{key}.visit.{each.ref}"]}
            require(missed <= erased, "a sweep has missed an object", message, missed)
