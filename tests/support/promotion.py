"""Promotes a worker to primary without processes or sockets."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from connserver.cluster.activity_page import ActivityReader, ActivityWriter
from connserver.cluster.messages import PRIMARY, Role, RouteEntry
from connserver.config import AuthConfig
from connserver.config.schema import ReplicationConfig, StorageConfig
from connserver.limits import Limits
from connserver.protocol.ids import even_groups
from connserver.runtime.clock import ClusterClock
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.deadline import TimeLimits
from partition.objects.store import Store
from partition.process.promotion import ActivePrimary, WorkerServices, promote
from partition.serving.backup import Backup
from partition.versions.plugin_set import PluginSet
from tests.support.primary import GRANT, Archive, Log, Loop


class Promoted:
    """The worker of a single group, just promoted to primary. `incidents` collects plugin errors."""

    def __init__(
        self,
        folder: Path,
        table: PluginTable,
        backup: Backup | None = None,
        route: Callable[[int], RouteEntry | None] = lambda group: None,
        durability: Any = "process",
    ) -> None:
        self.reading: list[bool] = []
        self._replication = ReplicationConfig(durability=durability)
        self.loop = Loop()
        self.incidents: list[str] = []
        vars(self.loop)["call_soon_threadsafe"] = lambda call, *arguments: self.loop.call_soon(
            lambda: call(*arguments)
        )
        self.note = ActivityReader(folder / "note")
        backup = backup or Backup(Store(), 0, 1, 10, Archive())
        role = Role(0, GRANT, PRIMARY, 1, 1, True, backup.applied, 10, 1)
        services = self._services(folder, table, route)
        self.active: ActivePrimary = promote(services, backup, Archive(10), Log(), role)  # type: ignore[arg-type]
        self.primary = self.active.primary

    def _services(self, folder: Path, table: PluginTable, route: Any) -> WorkerServices:
        config = SimpleNamespace(
            groups=even_groups(1),
            nodes=(),
            auth=AuthConfig(),
            log=SimpleNamespace(format="logfmt", level="info"),
            limits=Limits(),
            gateway=SimpleNamespace(keepalive_ms=30_000),
            rooms=SimpleNamespace(idle_s=600, open=True),
            storage=StorageConfig(),
            cluster=SimpleNamespace(name="test"),
            local=SimpleNamespace(open_login=False, dev_provider="", debug=False, external_calls=True),
            replication=self._replication,
        )
        incidents = SimpleNamespace(
            record=lambda number, text: self.incidents.append(text),
            report_exception=lambda what, failure: "",
            report=lambda text, incident="": incident,
        )
        plugins = SimpleNamespace(
            current=SimpleNamespace(plugin_set=PluginSet(), table=table, time_limits=TimeLimits({}, 0.05))
        )
        services: Any = (
            self.loop,
            None,
            config,
            "n1",
            0,
            plugins,
            incidents,
            ActivityWriter(folder / "note"),
        )
        nothing = lambda *_: None  # noqa: E731
        more: Any = (
            nothing,
            1,
            route,
            ClusterClock(lambda: 1000.0, float),
            nothing,
            self.reading.append,
            nothing,
            float,
        )
        return WorkerServices(*services, *more)
