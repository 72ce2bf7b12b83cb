"""Calls, timers, jobs and sweeps. Whatever a committed request has begun, ends exactly once or is listed."""

from __future__ import annotations

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.trades import pick_holder
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.stored import Fields, Stored

PROMISES = (".call", ".ask", ".timer", ".march", ".order", ".gift", ".job", ".errand", ".sweep")
"""The methods of users and of avatars that stamp `KEY.end` later."""
MAY_BE_LISTED = ("promises.order", "promises.gift")
"""The methods whose work may end in the list of discarded work instead, with their `dice`."""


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

    @action(4)
    def march(self, turn: Turn) -> None:
        turn.send("promises.march", to=turn.pick(self.run.players).ref)

    @action(2)
    def refuse_late(self, turn: Turn) -> None:
        turn.send("promises.order", to=turn.pick(self.run.players).ref)

    @action(4)
    def refuse_unheard(self, turn: Turn) -> None:
        turn.send("promises.gift", to=turn.pick(self.run.players).ref)

    @action(8)
    def job(self, turn: Turn) -> None:
        turn.send(turn.pick(("promises.job", "promises.job", "promises.thread")))

    @action(3)
    def errand(self, turn: Turn) -> None:
        turn.send("promises.errand")

    @action(2)
    def sweep(self, turn: Turn) -> None:
        turn.send("promises.sweep")

    def check(self, stored: Stored) -> None:
        for lost in stored.all("cs.discarded"):
            is_expected = lost.get("shown_arguments") == "dice=-1" and "refused" in lost["reason"]
            require(not is_expected, "an expected refusal is listed", lost)
        erased = {player.ref for player in self.run.players if player.name in self.run.erased}
        for player in self.run.players:
            for message in (request.message for request in player.asked):
                if message["msg"].endswith(PROMISES) and player.ref not in erased:
                    self._check_promise(message, stored, erased)

    def _check_promise(self, message: Fields, stored: Stored, erased: set[str]) -> None:
        key = message["key"]
        tickets = stored.tickets
        ends = tickets[f"{key}.end"]
        undo = self.run.feature(Undo)
        if tickets[key] and not ends:
            lost = [each.get("shown_arguments", "").split(", ") for each in stored.all("cs.discarded")]
            is_listed = any(f"dice={message['dice']}" in arguments for arguments in lost)
            require(is_listed, "promised work is lost in silence", message)
            may_be_lost = message["msg"] in MAY_BE_LISTED or message.get("to") in erased
            require(may_be_lost, "promised work is discarded", message)
        elif key in undo.tickets and f"{key}.end" in undo.kept:  # it ran between the plan and the undo
            require(ends <= 1, "work is unasked", message, ends)
        else:
            require(tickets[key] == ends, "work is unasked", message, tickets[key])
        if message["msg"] == "promises.sweep" and tickets[f"{key}.complete"]:
            missed = {each.ref for each in self.run.players if not tickets[f"{key}.visit.{each.ref}"]}
            require(missed <= erased, "a sweep has missed an object", message, missed)
