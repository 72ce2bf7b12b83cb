"""Loads the replication core of an earlier release beside the current one.

The two exchange only encoded bytes. The rest of the simulator sees one interface: the classes in `SHARED` are
the current ones, and the earlier `ReplicaSet` is adapted to what callers of `ReplicaHost` expect.
"""

from __future__ import annotations

import sys
from dataclasses import asdict, dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from connserver import errors
from connserver.cluster.messages import workers
from gossip.consensus import protocol
from tests.support.commits import unpack

COMMIT = "8b4a15b"
"""The earlier release."""
SHARED = ("Status", "Write", "Publish", "SendTo", "SendToWorker", "ReplicaAlert")
"""The classes that the simulator compares by identity."""
OLDER_TIMING_FIELDS = {"quiesce_after_ms": "calm_after_ms", "wake_submits": "calm_uses"}
"""The names that fields of ReplicaTiming have in that release."""
TODAYS_COUNTERS = {"calmed": "quiesced", "stirred": "woken"}
PACKAGES = ("connserver", "gossip")
SHARED_MODULES = {"connserver.errors": errors, "connserver.messages.workers": workers}
"""Today's modules under their names in that release. The simulator catches and matches their classes."""


@dataclass(frozen=True, slots=True)
class Core:
    """The modules of a release that a simulated node needs, and the highest feature `level` that it
    supports.
    """

    level: int
    replicas: Any
    wire: Any
    encoding: Any


@cache
def older_core() -> Core:
    """Load the core of COMMIT. Raise CommitMissing if this checkout lacks it."""
    with TemporaryDirectory() as folder:
        unpack(COMMIT, Path(folder), *PACKAGES)
        todays = {name: sys.modules.pop(name) for name in list(sys.modules) if _is_replaced(name)}
        try:
            return _load(Path(folder))
        finally:
            for name in filter(_is_replaced, list(sys.modules)):
                del sys.modules[name]
            sys.modules.update(todays)


def _is_replaced(name: str) -> bool:
    return name.partition(".")[0] in PACKAGES


def _load(folder: Path) -> Core:
    for name in PACKAGES:  # empty packages, so that only the modules of the core are loaded
        package = sys.modules[name] = ModuleType(name)
        package.__path__ = [str(folder / name)]
    sys.modules.update(SHARED_MODULES)
    its_protocol = import_module("gossip.consensus.protocol")
    for name in SHARED:  # before the other modules import them
        setattr(its_protocol, name, getattr(protocol, name))
    replicas = import_module("gossip.consensus.replica_set")
    timing = import_module("gossip.consensus.replica_state").ReplicaTiming
    replicas.ReplicaHost = _with_current_interface(replicas.ReplicaSet, timing)
    import_module("gossip.consensus.replica").Replica.reconfig_entry = None
    wire, encoding = import_module("gossip.consensus.wire"), import_module("gossip.wal.encoding")
    return Core(import_module("connserver.levels").KNOWN, replicas, wire, encoding)


def _with_current_interface(older: Any, older_timing: Any) -> Any:
    class ReplicaHost(older):  # type: ignore[misc]
        """Knows no other nodes of a group than the first ones."""

        def __init__(self, node: str, restored: Any, timing: Any, *rest: Any) -> None:
            fields = {OLDER_TIMING_FIELDS.get(name, name): value for name, value in asdict(timing).items()}
            super().__init__(node, restored, older_timing(**fields), *rest)

        def count(self, what: str) -> None:
            super().count(TODAYS_COUNTERS.get(what, what))

        def add_group(self, group: Any, placement: Any, now: float, since: Any = None) -> None:
            super().add_group(group, placement, now)

        def set_target_config(self, group: Any, nodes: Any, now: float) -> None:
            """Only today's release can move a group."""

        def take_write(self) -> None:
            """It writes after it has sent what does not depend on the write."""

    return ReplicaHost
