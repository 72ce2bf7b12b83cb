"""The whole simulated cluster, in the size and with the settings of a plan."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import Random

from connserver.config.schema import NodeConfig
from connserver.protocol import records
from connserver.runtime.process import ProcessOptions
from gossip.consensus.replica_state import ReplicaTiming
from tests.simulation.swarm.plans import Plan
from tests.simulation.swarm.releases import folder_of
from tests.simulation.whole.seats import Seat
from tests.simulation.whole.settings import Settings, SimulatedPlaces
from tests.simulation.whole.world import WholeWorld

MIDNIGHT = 1_750_032_000.0
START = MIDNIGHT - 3.0
"""The Unix time at which a run starts, so that a season ends while people play."""


class FolderPlaces(SimulatedPlaces):
    """Gives each node a real folder, for its checkpoints."""

    def __init__(self, folder: Path) -> None:
        self.log_dir = self.storage_dir = self.cluster_dir = folder

    def node_dir(self, node: str) -> Path:
        return self.cluster_dir / node


class SwarmSettings(Settings):
    def __init__(self, world: SwarmWorld, folder: Path, has_history: bool) -> None:
        super().__init__(world.random, world.plan.groups, (world.game_folder(),))
        self.history_days = int(has_history)
        self.idle_s = 3.0
        options = super().options("", "n1", "")
        config = replace(
            options.config,
            nodes=tuple(NodeConfig(name=name) for name in world.nodes),
            auth=replace(options.config.auth, provider=world.auth_provider),
            file=folder / "cluster.toml",
        )
        self._by_node = {}
        for name in world.nodes:
            (folder / name).mkdir()
            own = replace(config, local=replace(config.local, node=name, state_dir=folder))
            self._by_node[name] = records.replace(
                options, node=name, config=own, locations=FolderPlaces(folder)
            )

    def options(self, role: str, node: str, name: str, group: int = -1, listen: str = "") -> ProcessOptions:
        return records.replace(self._by_node[node], role=role, name=name, group=group, listen=listen)


class SwarmWorld(WholeWorld):
    """`is_destroyed` says that it has ended with the loss of all logs."""

    auth_provider = "plugin"

    def __init__(self, plan: Plan, folder: Path, *, has_history: bool, trace: bool) -> None:
        self.plan = plan
        self.started_at = START
        self.is_destroyed = False
        super().__init__(plan.seed, trace, plan.groups)
        self.settings = SwarmSettings(self, folder, has_history)

    @property
    def unix_time(self) -> float:
        return self.started_at + self.now

    def game_folder(self) -> Path:
        return folder_of(self.plan.version)

    def draw_alone(self, random: Random) -> bool:
        return self.plan.nodes == 1

    def draw_timing(self, rng: Random) -> ReplicaTiming:
        """Half of the three-node clusters always keep checkpoints, as with a shared embedded database."""
        keeps_checkpoints = self.plan.nodes > 1 and self.plan.seed % 2 == 1
        return replace(super().draw_timing(rng), keeps_checkpoints=keeps_checkpoints, checkpoint_bytes=0)

    def running_seats(self) -> Iterator[Seat]:
        for node in self.whole_nodes:
            yield from (seat for seat in node.seats.values() if seat.process and seat.process.alive)

    def primaries(self) -> list[Seat]:
        return [seat for seat in self.running_seats() if seat.serving and seat.worker._active]

    def crash_all(self) -> None:
        for node in self.whole_nodes:
            self.kill(node, "all")
