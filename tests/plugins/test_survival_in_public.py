"""The `survival` template is played for weeks, and neither runs out of resources nor accumulates anything."""

from collections import Counter
from itertools import product
from math import dist
from pathlib import Path
from random import Random

import pytest

from connserver.devtools.scaffold import Game, scaffold
from connserver.testing import TestWorld, WorldView
from tests.support.idle import skip_time

CAMP = (500, 500)
RENEWABLE = {10, 11, 12, 13}  # oaks, pines, bushes and rocks
TORCH = 19
START = [spot for spot in product(range(490, 511), repeat=2) if dist(spot, CAMP) < 9]
DAYS = 21
UNCOUNTED = {"cs.session.reply", "cs.ids"}  # the server limits these per session and per partition


def props(view: WorldView, kinds: set[int]) -> list[tuple[int, int]]:
    tiles = view.map
    return [spot for spot in START if tiles.tile("props", *spot) in kinds]


def census(world: TestWorld) -> Counter[str]:
    """Count the stored objects by kind, including the server's own, such as timers."""
    kinds = (image.kind for group in world._cluster.groups for image in group.store.images())
    return Counter(kind for kind in kinds if kind not in UNCOUNTED)


def clear(world: TestWorld, views: list[WorldView], spots: list[tuple[int, int]]) -> None:
    for first in range(0, len(spots), len(views)):
        for view, (x, y) in zip(views, spots[first:], strict=False):
            world.put(view, hp=60)
            world.place(view, at=(x + 0.5, y + 1.5))
            assert view.call("wilds.gather", x=x, y=y)["status"] == 0
        world.advance(1.5)
    assert not any(world.tile("props", *spot) for spot in spots)


@pytest.mark.slow
def test_a_start_that_is_stripped_daily_recovers(tmp_path: Path) -> None:
    """Each day, players remove yesterday's torches, fell everything, and put torches on some stumps."""
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "survival")
    world, random = TestWorld([tmp_path / "game/plugin"], check_logins=False), Random(1)
    players = [world.login(f"player{number}") for number in range(4)]
    resources, counts = None, []
    for day in range(DAYS):
        views = [player.world("wilds") for player in players]
        world.advance(0.5)
        clear(world, views, props(views[0], {TORCH}))
        for view in views:
            world.place(view, at=CAMP)
        world.advance(5.5)
        resources = resources or props(views[0], RENEWABLE)
        assert props(views[0], RENEWABLE) == resources and len(resources) > 10, day

        world.put(*world.all("sky"), night=True)
        clear(world, views, resources)
        for view, (x, y) in zip(views, random.sample(resources, len(views)), strict=True):
            world.put(view, hp=60, bag={"wood": 1})
            world.place(view, at=(x + 0.5, y + 0.5))
            assert view.call("wilds.build", piece="torch", x=x, y=y)["status"] == 0
            world.place(view, at=CAMP)
            view.leave()
        assert world.all("monster")
        world.advance(11)
        if day % 7 == 6:
            world.restart(24 * 3600)
        else:
            skip_time(world, 24 * 3600)
        world.advance(11)  # after a restart, a zone with a walking monster is awake for a while
        counts.append(census(world))
    assert counts[0]["stump"] == len(resources)
    assert counts[0]["cs.timer"] == 1, "only the sky has a timer"
    assert counts == [counts[0]] * DAYS
    world.check()
