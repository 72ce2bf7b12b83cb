"""Finds out from a recording how long players' moves took to reach the observers near them.

Each move is expected by the observers who were near when it was due. It has arrived once an observer has its
route or a later one, so a move that was lost or superseded counts until its successor arrives. One that never
arrives counts until the end of the recording.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import dist

import msgspec
import numpy as np
from realm.bots import OBSERVERS, Bot, Recording

NEAR_TILES = 12
"""Less than the sight, so that the players are still in view when the move arrives."""
NEAREST = 20
TAIL_S = 1.0
"""Moves at the end of the recording are not sampled, because they had no time to arrive."""
GRID_S = 0.1
"""How often distances are compared."""
EARLY_S = 0.05
"""A route can start slightly before its input was sent, because a worker reads the clock once per turn."""


def corners(route: list[int]) -> Iterator[tuple[float, float, float]]:
    """Yield the time and position at which a route starts, and at which each leg ends."""
    time = route[0] / 1000
    yield time, route[2] / 100, route[3] / 100
    for at in range(4, len(route) if route[1] else 0, 2):
        time += dist(route[at - 2 : at], route[at : at + 2]) / route[1]
        yield time, route[at] / 100, route[at + 1] / 100


def position(route: list[int], time: float) -> tuple[float, float]:
    """Return where a route is at a time."""
    points = corners(route)
    start, x, y = next(points)
    for end, next_x, next_y in points if time > start else ():
        if time < end:
            share = (time - start) / (end - start)
            return x + share * (next_x - x), y + share * (next_y - y)
        start, x, y = end, next_x, next_y
    return x, y


def move_latencies(bots: list[Bot], recording: Recording, until: float) -> tuple[list[float], list[float]]:
    """Return the latencies for all who were near an observer, and for the NEAREST of those."""
    arrivals = defaultdict[tuple[Bot, str], list[tuple[float, float]]](list)
    for observer, time, rows in recording.seen:
        for avatar, row in msgspec.msgpack.decode(rows).items():
            arrivals[observer, avatar].append((time, row[1][0] / 1000))
    moves = defaultdict[int, list[tuple[Bot, float, float]]](list)
    for bot, move in recording.moves:
        if recording.since <= move.due < until - TAIL_S:
            start = max(move.route_start, move.due - EARLY_S)
            moves[round((move.due - recording.since) / GRID_S)].append((bot, move.due, start))
    tracks, columns = _tracks(bots, recording, until), {bot: column for column, bot in enumerate(bots)}
    near, nearest, rank = list[float](), list[float](), min(NEAREST, len(bots) - 1)
    for step, due_moves in moves.items():
        distances = abs(tracks[:OBSERVERS, step, None] - tracks[:, step])
        radii = np.partition(distances, rank)[:, rank]  # the observer itself has rank 0
        for bot, due, start in due_moves:
            for row in np.flatnonzero(distances[:, columns[bot]] <= NEAR_TILES):
                if bots[row] is not bot:
                    times = (time for time, seen in arrivals[bots[row], bot.avatar] if seen >= start)
                    near.append(next(times, until) - due)
                    if distances[row, columns[bot]] <= radii[row]:
                        nearest.append(near[-1])
    return near, nearest


def _tracks(bots: list[Bot], recording: Recording, until: float) -> np.ndarray:
    """Return each bot's positions at intervals of GRID_S, as complex numbers."""
    paths = defaultdict[Bot, list[tuple[float, complex]]](list)
    for bot, route in recording.routes:
        walked = [point for point in paths[bot] if point[0] < route[0] / 1000]
        paths[bot] = walked + [(time, complex(x, y)) for time, x, y in corners(route)]
    times = np.arange(recording.since, until, GRID_S)
    return np.array([np.interp(times, *zip(*paths[bot], strict=True)) for bot in bots])
