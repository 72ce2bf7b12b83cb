"""World-wide state and tracking on real processes."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from connserver.client import SyncClient, SyncWorld
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.plugin_folders import plugin_folder

pytestmark = pytest.mark.integration

GAME = """
from connserver import Ref, method, shared
from connserver.world import Avatar, TileMap, World, WorldState

@plugin.kind("siege")
class Siege(WorldState):
    wave: int = shared(0)

    def on_start(self, ctx: Context) -> None:
        self.wave += 100

    def advance(self, ctx: Context) -> None:
        self.wave += 1

world = World(plugin, "castle", TileMap.empty(256, 256), state=Siege)

@world.avatar("knight")
class Knight(Avatar):
    @method("castle.follow")
    def follow_all(self, ctx: Context, party: list[Ref[Object]]) -> None:
        self.track(party)

    @method("castle.jump")
    def jump(self, ctx: Context, x: int, y: int):
        self.teleport((x, y))
        return ctx.call(world.state, Siege.advance)
"""
CORNERS = [(10, 10), (10, 200), (200, 10), (200, 200)]


def join(cluster: Cluster, stack: ExitStack) -> list[SyncWorld]:
    addresses = [f"{host}:{port}" for host, port in cluster.gateways]
    return [stack.enter_context(SyncClient(*addresses, user=name)).world("castle") for name in "abcd"]


def play(worlds: list[SyncWorld], number: int) -> None:
    """Move each player on to the next corner, and wait until all know that and the new wave."""
    points = {world.me.id: CORNERS[(index + number) % 4] for index, world in enumerate(worlds)}
    for world, (x, y) in zip(worlds, points.values(), strict=True):
        world.call("castle.jump", x=x, y=y)

    def is_current(world: SyncWorld) -> bool:
        seen = {key: (each.x, each.y) for key, each in {**world.tracked, world.me.id: world.me}.items()}
        return seen == points and world.state == {"wave": 100 + 4 * number}

    wait_for(f"round {number}", lambda: all(map(is_current, worlds)), 60)


def test_both_survive_kills_a_split_and_a_restore(tmp_path: Path) -> None:
    game, backup = plugin_folder(tmp_path, "game", GAME), str(tmp_path / "game.dump")
    with new_cluster(nodes=1, groups=2, plugins=[game], more=PATIENT) as cluster, ExitStack() as stack:
        worlds = join(cluster.up(), stack)
        for world in worlds:
            world.call("castle.follow", party=[each.me.id for each in worlds])
        for group in (0, 1):
            cluster.kill_primary(group)
            play(worlds, 1 + group)
        cluster.ask("group", "split", "1", "--yes")
        play(worlds, 3)
        cluster.ask("backup", backup)
    with new_cluster(nodes=1, groups=2, plugins=[game], more=PATIENT) as cluster, ExitStack() as stack:
        play(join(cluster.up("--from", backup), stack), 4)
