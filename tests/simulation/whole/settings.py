"""The configuration of a whole world: the real one, with small limits so that they are reached."""

from __future__ import annotations

from itertools import count
from pathlib import Path
from random import Random
from typing import Any, cast

from connserver.config import ClusterConfig, Locations
from connserver.config.schema import (
    AuthConfig,
    ClusterSection,
    LocalConfig,
    NodeConfig,
    PluginConfig,
    ReplicationConfig,
    RoomsConfig,
    StorageConfig,
)
from connserver.protocol.ids import even_groups, named_id
from connserver.runtime.process import ProcessOptions

GROUPS = 2
NODES = ("n1", "n2", "n3")
PLUGIN = Path(__file__).parent / "plugin"
LONG_WINDOW_S = 120
SHORT_WINDOW_S = 1
IDLE_S = 0.5
SHORT = 0.25
"""The fraction of worlds in which a session expires one second after its client disconnects."""


class SimulatedPlaces:
    """Replaces `Locations` with named endpoints, and creates no folders."""

    log_dir = storage_dir = cluster_dir = Path("/nowhere")

    def pages_dir(self, node: str) -> Path:
        return self.node_dir(node)

    def node_dir(self, node: str) -> Path:
        return Path("/nowhere") / node

    def gossip_endpoint(self, node: str) -> str:
        return f"ipc://gossip/{node}"

    def gossip_pipe(self, node: str) -> str:
        return f"ipc://pipe/{node}"

    def publish_endpoint(self, node: str) -> str:
        return f"ipc://publish/{node}"

    def worker_endpoint(self, node: str, group: int) -> str:
        """Return a new endpoint for each process, as a wildcard port would."""
        return f"ipc://worker/{node}/{group}/*"


class Settings:
    """The configuration of this world, and options of its processes."""

    def __init__(self, random: Random, groups: int, plugins: tuple[Path, ...] = (PLUGIN,)) -> None:
        self.groups = groups
        self.window_s = SHORT_WINDOW_S if random.random() < SHORT else LONG_WINDOW_S
        self.plugins = plugins
        self.idle_s = IDLE_S
        """So soon archivers disconnect, that of group 0 later."""
        self.history_days = 0

    @property
    def expires(self) -> bool:
        """Whether a session may end while its client is away."""
        return self.window_s == SHORT_WINDOW_S

    def options(self, role: str, node: str, name: str, group: int = -1, listen: str = "") -> ProcessOptions:
        """The options of a process of this node."""
        config = ClusterConfig(
            cluster=ClusterSection(name="simulated", partition_groups=self.groups),
            nodes=tuple(NodeConfig(name=each) for each in NODES),
            storage=StorageConfig(archive_interval_ms=60, history_days=self.history_days),
            auth=AuthConfig(resume_window_s=self.window_s),
            replication=ReplicationConfig(durability="process"),
            rooms=RoomsConfig(open=True),
            plugins=tuple(PluginConfig(path=path) for path in self.plugins),
            local=LocalConfig(node=node),
        )
        locations = cast(Locations, cast(Any, SimulatedPlaces()))
        return ProcessOptions(
            role=role, node=node, name=name, config=config, locations=locations, group=group,
            listen=listen, storage_dsn="simulated",
        )  # fmt: skip

    def names(self, kind: str, group: int, amount: int) -> list[str]:
        """Names of users or rooms whose home is in a group."""
        matches: list[str] = []
        for number in count():
            name = f"{kind[0]}{group}{number}"
            if even_groups(self.groups).of(named_id(kind, name)) == group:
                matches.append(name)
                if len(matches) == amount:
                    break
        return matches
