"""The cluster that all trials share, and its failures."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

from tests.clients.cuts.player import Player
from tests.support.cluster import Cluster, new_cluster, wait_for

GROUPS = 2
RESUME_WINDOW_S = 6
CALM_S = 15
"""The shortest time between two failures."""
SETTINGS = f"""
[replication]
durability = "process"
heartbeat_ms = 250
suspicion_ms = 3000
[auth]
resume_window_s = {RESUME_WINDOW_S}
"""


@contextlib.contextmanager
def running_cluster() -> Iterator[Cluster]:
    with new_cluster(groups=GROUPS, plugins=[Path(__file__).with_name("game")], more=SETTINGS) as cluster:
        yield cluster.up()


class Failures:
    """Kills the primary of each group in turn, and then a gateway. A failure meets all running trials."""

    def __init__(self, cluster: Cluster) -> None:
        self.count = 0
        self.players: set[Player] = set()
        self._cluster = cluster
        self._is_requested = asyncio.Event()

    def request(self) -> None:
        """Cause a failure now, unless the last one is recent."""
        self._is_requested.set()

    async def run(self) -> None:
        while True:
            await self._is_requested.wait()
            name, pid = await asyncio.to_thread(self._next_victim)
            os.kill(pid, signal.SIGKILL)
            self.count += 1
            for player in self.players:
                player.note_failure(name)
            await asyncio.sleep(CALM_S)
            await asyncio.to_thread(wait_for, "the cluster's recovery", self._cluster.in_full, 30)
            self._is_requested.clear()

    def _next_victim(self) -> tuple[str, int]:
        cycle, group = divmod(self.count, GROUPS + 1)
        processes = self._cluster.named()
        if group < GROUPS:
            name = f"w-{self._cluster.primary(group)}-{group}"
        else:
            gateways = sorted(name for name in processes if name.startswith("gw"))
            name = gateways[cycle % len(gateways)]
        return name, processes[name]
