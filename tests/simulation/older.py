"""The replication core of the release before this one, loaded beside today's.

Only its own bytes pass between the two. The rest of the simulator sees one interface: the few classes of
`SHARED` have not changed and are today's, and `ReplicaSet` gets what today's callers expect.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from gossip.consensus import protocol
from tests.support.commits import unpack

COMMIT = "8b4a15b"
"""The last release."""
SHARED = ("Status", "Write", "Publish", "SendTo", "SendToWorker", "ReplicaAlert")
"""What the simulator compares by identity."""
LEVELS = "connserver.cluster.feature_levels"


@dataclass(frozen=True, slots=True)
class Core:
    """The modules of a release that a simulated node needs. `level`: the highest one that it knows."""

    level: int
    replicas: Any
    wire: Any
    encoding: Any


@cache
def older_core() -> Core:
    """That of COMMIT; CommitMissing if this checkout does not have it."""
    with TemporaryDirectory() as folder:
        unpack(COMMIT, Path(folder), "gossip", "connserver/cluster/feature_levels.py")
        todays = {name: sys.modules.pop(name) for name in list(sys.modules) if _is_replaced(name)}
        try:
            return _load(Path(folder))
        finally:
            for name in filter(_is_replaced, list(sys.modules)):
                del sys.modules[name]
            sys.modules.update(todays)


def _is_replaced(name: str) -> bool:
    return name == LEVELS or name.partition(".")[0] == "gossip"


def _load(folder: Path) -> Core:
    spec = spec_from_file_location(LEVELS, folder / "connserver" / "levels.py")
    assert spec is not None and spec.loader is not None
    sys.modules[LEVELS] = module_from_spec(spec)
    spec.loader.exec_module(sys.modules[LEVELS])
    package = sys.modules["gossip"] = ModuleType("gossip")
    package.__path__ = [str(folder / "gossip")]
    its_protocol = import_module("gossip.consensus.protocol")
    for name in SHARED:  # before the other modules import them
        setattr(its_protocol, name, getattr(protocol, name))
    replicas = import_module("gossip.consensus.replica_set")
    replicas.ReplicaSet = _with_todays_interface(replicas.ReplicaSet)
    import_module("gossip.consensus.replica").Replica.closing = None
    wire, encoding = import_module("gossip.consensus.wire"), import_module("gossip.wal.encoding")
    return Core(sys.modules[LEVELS].KNOWN, replicas, wire, encoding)


def _with_todays_interface(older: Any) -> Any:
    class ReplicaSet(older):  # type: ignore[misc]
        """Knows no other nodes of a group than the first ones."""

        def add_group(self, group: Any, placement: Any, now: float, since: Any = None) -> None:
            super().add_group(group, placement, now)

        def want_roster(self, group: Any, nodes: Any, now: float) -> None:
            """Only today's release can move a group."""

        def take_write(self) -> None:
            """It writes after it has sent what does not depend on the write."""

    return ReplicaSet
