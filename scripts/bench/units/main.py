"""A match with hundreds of moving units, for scripts/bench/matches. It replaces the template's main.py."""

from dataclasses import dataclass
from math import hypot

from connserver import Context, Member, Plugin, RoomObject, every, method, shared, transient

plugin = Plugin("game", version="0.1.0")

SIZE = 100.0
SPEED = 8.0
"""Lower than that of the players' goals, so that no unit ever stops."""
SEATS = 4
UNITS = 200


@dataclass
class Point:
    x: float
    y: float


@plugin.room("match", members=(SEATS, SEATS), create=False)
class Match(RoomObject):
    """Each player commands a quarter of the units, which all walk towards that player's goal."""

    units: dict[str, Point] = shared({}, fast=True)
    goals: dict[str, Point] = transient({})

    def on_start(self, ctx: Context) -> None:
        for number in range(UNITS):
            self.units[str(number)] = Point(ctx.random.uniform(0, SIZE), ctx.random.uniform(0, SIZE))

    @method("match.go", fast=True)
    def go(self, ctx: Context, member: Member, x: float, y: float) -> None:
        self.goals[member.key] = Point(x, y)

    @every(hz=20)
    def tick(self, ctx: Context) -> None:
        goals = list(self.goals.values())
        if not goals:
            return
        step = SPEED * ctx.dt
        for number, unit in enumerate(self.units.values()):
            goal = goals[number % len(goals)]
            dx, dy = goal.x - unit.x, goal.y - unit.y
            fraction = step / (hypot(dx, dy) or 1.0)
            unit.x += dx * fraction
            unit.y += dy * fraction
