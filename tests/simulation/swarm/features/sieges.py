"""Timers keep their order and precede requests, which the game asserts. None of them waits forever."""

from __future__ import annotations

from functools import partial

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.stored import Stored

CASTLES = ("castle:north", "castle:south", "castle:east", "castle:west")


class Sieges(Feature):
    @action(8)
    def besiege(self, turn: Turn) -> None:
        first = turn.pick(CASTLES)
        second = turn.pick([castle for castle in CASTLES if castle != first])
        for castle, attacker in (first, second), (second, first):
            turn.player.ask("sieges.attack", castle=castle, attacker=attacker, army=turn.key, dice=turn.dice)
        for delay_s in 0.06, 0.08, 0.12:
            dodge = partial(turn.player.ask, "sieges.dodge", castle=first, rival=turn.pick([None, second]))
            self.world.after(delay_s, dodge)

    def check_settled(self, stored: Stored) -> None:
        for castle in stored.by_id("castle").values():
            require(not castle["attacks"], "an attack has not landed", castle)
