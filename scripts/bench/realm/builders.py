"""Plays the game in realm/plugin on an editable map."""

from __future__ import annotations

from itertools import product
from math import inf
from pathlib import Path

import msgspec
from realm.bots import OBSERVERS, SLOT_S, Bot, Bots, Frame, clock
from realm.hunters import Hunters
from realm.latency import position

CHANGE_PERIOD_S = 2.0
REACH = 3
PAVED_TILES = 1_024
"""The side of the built-up area, in which every tile is changed."""
CHUNK_TILES = 32


class Builders(Hunters):
    """Besides hunting, each bot alternates between building a wall beside it and demolishing that."""

    def __init__(self, plugin: Path, low: float, high: float) -> None:
        super().__init__(plugin, low, high)
        (plugin / "editable").touch()
        self._due: dict[Bot, float] = {}
        self._walls: dict[Bot, tuple[int, int]] = {}
        self._changes: list[list[float]] = []
        """When each of the observers' changes was made, and when its builder saw it."""
        self._awaited: dict[tuple[Bot, int, int], list[float]] = {}

    def act(self, bots: Bots, bot: Bot, due: float) -> float:
        """Send a bot's next inputs."""
        if due >= self._due.setdefault(bot, due + bots.random.uniform(0, CHANGE_PERIOD_S)):
            self._due[bot] = due + CHANGE_PERIOD_S - SLOT_S
            if (tile := self._walls.pop(bot, None)) is None:
                x, y = self._choose_point(bots, position(bot.route, due), REACH)
                tile = self._walls[bot] = int(x), int(y)
            bots.input(bot, b'"realm.build",{"x":%d,"y":%d}' % tile, due)
            if bot.number < OBSERVERS:
                self._awaited[bot, *tile] = change = [due, inf]
                self._changes.append(change)
        return super().act(bots, bot, due)

    def observe(self, bot: Bot, frame: Frame) -> None:
        """Note which of its changes an observer has received, alone or with their whole chunk."""
        for x, y, size, *_ in msgspec.msgpack.decode(frame.tiles) if frame.tiles else ():
            for key in [key for key in self._awaited if key[0] is bot]:
                if 0 <= key[1] - x < size and 0 <= key[2] - y < size and frame.t > self._awaited[key][0]:
                    self._awaited.pop(key)[1] = clock()

    def latencies(self, since: float, until: float) -> list[float]:
        """Return how long the changes of a period took to become visible."""
        return [seen - made for made, seen in self._changes if since <= made < until]

    def pave(self, bots: Bots) -> None:
        """Change a million tiles around the players."""
        first = (len(self._rows) - PAVED_TILES) // 2 // CHUNK_TILES * CHUNK_TILES
        edges = range(first, first + PAVED_TILES, CHUNK_TILES)
        for y, half in product(edges, (edges[::2], edges[1::2])):
            calls = [bots.call(bots.all[x % len(bots.all)], "realm.pave", left=x, top=y) for x in half]
            bots.finish(lambda calls=calls: all(call.reply for call in calls), 0)
            if failed := [call.reply for call in calls if call.reply.get("status") != 0]:
                raise SystemExit(f"paving has failed: {failed[0]}")
