"""However three machines have stopped, any two run the game and get a complete archive."""

from itertools import combinations, permutations, product

import pytest

from tests.simulation.whole.archive_failover import FailoverWorld

pytestmark = pytest.mark.slow

NODES = ("n1", "n2", "n3")
WAYS = ("shut_down", "crash", "power_off")
ORDERS = (" ".join(NODES), *map(", ".join, permutations(NODES)))
"""Commas separate the machines that stop one after the other."""
PAIRS = tuple(map(" ".join, combinations(NODES, 2)))
CASES = [(seed, *case) for seed, case in enumerate(product(WAYS, ORDERS, PAIRS))]
INTERVAL_S = 1.5
"""Long enough for the remaining majority to renew its checkpoints, and to trim past the stopped machine."""


@pytest.mark.parametrize(("seed", "way", "order", "pair"), CASES)
def test_two_machines_start_the_game(tmp_path, seed, way, order, pair):
    world = FailoverWorld(seed)
    world.power = True
    with world.playing(tmp_path):
        for names in order.split(", "):
            getattr(world, way)(*names.split())
            world.run_until(world.now + INTERVAL_S)
        assert not all(bot.done for bot in world.bots)
        world.power_on(*pair.split())
        world.until(lambda: all(bot.done for bot in world.bots) and world.is_archived())
