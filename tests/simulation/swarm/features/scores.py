"""A fast field never shows a stored change before it has committed, although it does not wait for others."""

from __future__ import annotations

from functools import partial

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored

COUNTERS = {"goals": "stadium", "cheers": "crowd"}
"""The kind of object that stores each entry of the board."""


class Scores(Feature):
    def prepare(self) -> None:
        self._seen: dict[tuple[str, str], int] = {}
        for player in self.run.players:
            player.listeners.append(partial(self._on_event, player))
            player.join("stadium")

    @action(12)
    def score(self, turn: Turn) -> None:
        for room in turn.player.rooms_of("stadium"):
            turn.player.ask(turn.pick(["stadium.score", "stadium.cheer"]), room=room)
        if not turn.player.rooms_of("stadium"):
            turn.player.join("stadium")

    @action(3)
    def stall_disks(self, turn: Turn) -> None:
        for node in self.world.nodes.values():
            node.stalled_until = max(node.stalled_until, self.world.now + 0.8)
        self.world.after(0.3, partial(self.score, turn))

    def _on_event(self, player: Player, event: Fields, mirror: Fields | None) -> None:
        room = event.get("room", "")
        board = player.mirrors.get(room, {}).get("board", {}) if event["msg"] == "room.shared" else {}
        for name, kind in COUNTERS.items():
            if board.get(name, 0) > self._seen.get((room, name), 0):
                self._seen[room, name] = board[name]
                # A stadium that has closed meanwhile stores nothing.
                stored = [fields.get(name, 0) for fields in Stored(self.world).all(kind)]
                is_committed = max(stored, default=0) >= board[name] or (kind == "stadium" and not stored)
                require(is_committed, "a player sees a change that can still be lost", event)
