"""Plays the unchanged `world` template, with the inputs and calls that its web client sends."""

from __future__ import annotations

from dataclasses import dataclass
from math import dist
from pathlib import Path

import msgspec
from realm.bots import INPUT_PERIOD_S, STEP_TILES, Bot, Bots, Frame
from realm.latency import position

from connserver.world import TileMap

ACT_S, REACH = 0.16, 1.5
"""As in the template's game.js."""
NOTICE_TILES = 7
CHAT_PERIOD_S = 60

Point = tuple[float, float]


@dataclass(slots=True)
class Islander:
    """A bot's hunting ground, the corners on its way there, and the loot that it has last asked for."""

    ground: Point
    way: list[Point]
    requested: str = ""


class Islanders:
    """Guests walk from the village to a monster's spawn point, and roam there: a third of them with keys.

    They attack the monsters and take the loot that they come near, and chat once a minute. To save CPU time,
    they share what the observers see.
    """

    def __init__(self, plugin: Path) -> None:
        tiles = self._tiles = TileMap.load(plugin / "island.tmx")
        start = next(each for each in tiles.objects if each.type == "start")
        grounds = [each for each in tiles.objects if each.name in ("slime", "wolf")]
        paths = [tiles.find_path(start.x, start.y, each.x, each.y, tiles.width) for each in grounds]
        self._ways = [list(zip(path[::2], path[1::2], strict=True)) for path in paths if path]
        self._islanders: dict[Bot, Islander] = {}
        self._kinds: list[str] = []
        self._targets: dict[str, tuple[str, Point]] = {}
        """The kind and destination of each monster and loot."""

    def credentials(self, bot: Bot) -> dict[str, str]:
        """Return a guest's device key."""
        return {"token": f"key-{bot.number:043}"}

    def observe(self, bot: Bot, frame: Frame) -> None:
        """Note where monsters and loot are."""
        decode = msgspec.msgpack.decode
        self._kinds = self._kinds or [kind["name"] for kind in decode(frame.world)["kinds"]]
        for _, key in decode(frame.gone) if frame.gone else ():
            self._targets.pop(key, None)
        for key, row in decode(frame.set.near).items() if frame.set and frame.set.near else ():
            if (kind := self._kinds[row[0]]) in ("monster", "loot"):
                self._targets[key] = kind, (row[1][-2] / 100, row[1][-1] / 100)

    def scatter(self, bots: Bots) -> None:
        """Play until nine in ten bots have reached their grounds."""
        bots.play_until(lambda: sum(not each.way for each in self._islanders.values()) >= 0.9 * len(bots.all))

    def act(self, bots: Bots, bot: Bot, due: float) -> float:
        """Travel, fight or roam."""
        here, me = position(bot.route, due), self._islanders.get(bot)
        if me is None or (not me.way and dist(here, me.ground) > 4 * STEP_TILES):  # new, or defeated
            way = self._ways[bot.number % len(self._ways)]
            me = self._islanders[bot] = Islander(way[-1], way[1:])
        while me.way and dist(here, me.way[0]) < STEP_TILES:
            del me.way[0]
        if me.way:
            bots.input(bot, _walk(self._towards(here, me.way[0])), due)
            return 2 * INPUT_PERIOD_S
        targets = [(dist(here, point), key) for key, (_, point) in self._targets.items()]
        distance, key = min(targets, default=(NOTICE_TILES, ""))
        if distance >= NOTICE_TILES or key == me.requested:
            return self._roam(bots, bot, here, due)
        kind, point = self._targets[key]
        if distance > REACH:
            bots.input(bot, _walk(point), due)
        elif kind == "monster":
            bots.input(bot, b'"realm.hit",{"target":"%b"}' % key.encode(), due)
        else:
            me.requested = key
            bots.call(bot, "realm.take", loot=key)
        return ACT_S

    def _towards(self, here: Point, goal: Point) -> Point:
        """Return the goal, or a point on the way if it is too far for one click."""
        share = min(1, 4 * STEP_TILES / dist(here, goal))
        point = here[0] + share * (goal[0] - here[0]), here[1] + share * (goal[1] - here[1])
        return self._tiles.nearest_free(*point) or goal

    def _roam(self, bots: Bots, bot: Bot, here: Point, due: float) -> float:
        x, y = (at + bots.random.uniform(-STEP_TILES, STEP_TILES) for at in self._islanders[bot].ground)
        period = INPUT_PERIOD_S
        if bot.number % 3 == 0:
            dx, dy = (round((to - at) / dist(here, (x, y))) for at, to in zip(here, (x, y), strict=True))
            bots.move(bot, b'"avatar.steer",{"dx":%d,"dy":%d},%.3f' % (dx, dy, due), due)
        elif self._tiles.find_path(*here, x, y):
            bots.move(bot, _walk((x, y)), due)
            period *= 2
        if bots.random.random() < period / CHAT_PERIOD_S:
            bots.call(bot, "realm.say", text="Does anyone sell a shield?")
        return period


def _walk(point: Point) -> bytes:
    return b'"avatar.walk",{"x":%.2f,"y":%.2f}' % point
