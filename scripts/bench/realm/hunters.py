"""Plays the game in realm/plugin."""

from __future__ import annotations

from collections.abc import Container
from math import inf
from pathlib import Path

from realm.bots import INPUT_PERIOD_S, STEP_TILES, Bot, Bots, Frame, clock
from realm.latency import position

ZONE_TILES = 128
SCOUTS = 8


class Hunters:
    """Each bot alternates between a click and an action. Both coordinates stay between `low` and `high`."""

    def __init__(self, plugin: Path, low: float, high: float) -> None:
        self.toil_s = 0.0
        """The extra CPU time of each action in the `heavy_zones`."""
        self.heavy_zones: Container[str] = ()
        self._rows = (plugin / "map.txt").read_text().splitlines()
        self._low, self._high = low, high - 0.01

    def credentials(self, bot: Bot) -> dict[str, str]:
        """Return the arguments of a bot's login."""
        return {"user": f"player{bot.number}"}

    def act(self, bots: Bots, bot: Bot, due: float) -> float:
        """Send a bot's next input."""
        bot.turns += 1
        if (bot.turns + bot.number) % 2:
            goal = self._choose_point(bots, position(bot.route, due), STEP_TILES)
            bots.move(bot, b'"avatar.walk",{"x":%.2f,"y":%.2f}' % goal, due)
        elif bot.zone in self.heavy_zones:
            bots.input(bot, b'"realm.toil",{"seconds":%.6f}' % self.toil_s, due)
        else:
            bots.input(bot, b'"realm.act",{}', due)
        return INPUT_PERIOD_S

    def observe(self, bot: Bot, frame: Frame) -> None:
        """Do nothing, because the server chooses the targets."""

    def populate(self, bots: Bots) -> None:
        """Let some bots visit every zone, because monsters spawn only when a player has come near."""
        edges = range(0, len(self._rows), ZONE_TILES)
        points = [(x + ZONE_TILES / 4, y + ZONE_TILES / 4) for x in edges for y in edges][::-1]
        scouts = bots.all[:SCOUTS]
        for first in range(0, len(points), len(scouts)):
            _teleport(bots, dict(zip(scouts, points[first:], strict=False)))
        self.scatter(bots)

    def scatter(self, bots: Bots) -> None:
        """Teleport each bot that is outside the area to a random point in it."""
        points = {bot: position(bot.route, clock()) for bot in bots.all}
        outside = [bot for bot, point in points.items() if min(point) < self._low or max(point) > self._high]
        _teleport(bots, {bot: self._choose_point(bots, points[bot], inf) for bot in outside})

    def _choose_point(self, bots: Bots, around: tuple[float, float], reach: float) -> tuple[float, float]:
        low, high, uniform = self._low, self._high, bots.random.uniform
        around_x, around_y = min(max(around[0], low), high), min(max(around[1], low), high)
        while True:
            x = uniform(max(low, around_x - reach), min(high, around_x + reach))
            y = uniform(max(low, around_y - reach), min(high, around_y + reach))
            if self._rows[int(y)][int(x)] != "#":
                return x, y


def _teleport(bots: Bots, goals: dict[Bot, tuple[float, float]]) -> None:
    calls = [bots.call(bot, "realm.visit", x=x, y=y) for bot, (x, y) in goals.items()]
    bots.finish(lambda: all(call.reply for call in calls), 0)
    bots.play(0.2)  # for a tick in the new zones
