"""The avatars' inputs that a busy worker has deferred. Players take turns, so all of them slow down alike.

Invariants: a player's inputs keep their order, and neither its last input nor its last move is dropped. They
are not acknowledged yet, so the client repeats them after a handover, a reconnect or a failover.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from connserver.cluster.messages.inputs import InputFrame
from connserver.world.avatar import MOVES, STEER
from partition.features.inputs.runs import InputRuns
from partition.features.worlds.entries import Player
from partition.features.worlds.layout import world_of
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding
from partition.messages.world_operations import Controller

MAX_INPUTS_PER_PLAYER: Final = 32
"""Beyond this many waiting inputs, the oldest is dropped, unless it is the last move."""

STALE_S: Final = 0.5
"""An input that has waited for this long is dropped if its player has sent a newer one of the same kind."""


class _Input(Struct, gc=False):
    """`kind` is its method, except that all moves are of one kind."""

    frame: InputFrame
    is_json: bool
    kind: str
    stale_at: float


class InputBacklog:
    """`queues` has the inputs of each player and their sender, in the order of the players' turns."""

    def __init__(self, runs: InputRuns, turn: TurnBuilder) -> None:
        self.queues: OrderedDict[Player, tuple[Controller, list[_Input]]] = OrderedDict()
        self._runs = runs
        self._turn = turn

    def add(self, player: Player, frame: InputFrame, is_json: bool) -> None:
        """Queue an input from a player's current controller."""
        assert player.controller is not None
        queue = self.queues.get(player)
        if queue is None or queue[0] is not player.controller:
            queue = self.queues[player] = player.controller, []
        inputs = queue[1]
        if inputs and frame.number <= inputs[-1].frame.number:
            return  # repeated after a full snapshot
        kind = STEER if frame.method in MOVES else frame.method
        inputs.append(_Input(frame, is_json, kind, self._turn.world_time + STALE_S))
        if len(inputs) > MAX_INPUTS_PER_PLAYER:
            is_last_move = inputs[0].kind == STEER and all(each.kind != STEER for each in inputs[1:])
            del inputs[1 if is_last_move else 0]
            self._runs.dropped += 1

    def take_turn(self) -> Iterator[tuple[Binding, InputFrame, bool]]:
        """Yield the inputs of the next player. Inputs that arrive during its turn wait for the next one."""
        player, (controller, inputs) = next(iter(self.queues.items()))
        self.queues[player] = controller, []  # it stays listed, so that a new input cannot overtake these
        newest = {each.kind: each for each in inputs}
        for each in inputs:
            if player.controller is not controller:
                break  # a new join numbers its inputs from 1 again
            if self._turn.world_time < each.stale_at or each is newest[each.kind]:
                yield controller.binding, each.frame, each.is_json
            else:
                self._runs.dropped += 1
        if (added := self.queues.pop(player))[1]:
            self.queues[player] = added

    def late_worlds(self) -> set[str]:
        """The worlds with inputs that have become stale."""
        oldest = (inputs[0] for _, inputs in self.queues.values() if inputs)
        return {world_of(each.frame.room) for each in oldest if each.stale_at <= self._turn.world_time}
