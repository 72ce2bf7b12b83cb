"""Loads the replication core of the last release beside the current one.

The two exchange only encoded bytes. The rest of the simulator sees one interface: the classes in `SHARED` are
the current ones.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from connserver import errors
from connserver.cluster.messages import workers
from gossip.consensus import protocol
from tests.compatibility.releases import RELEASES
from tests.support.commits import unpack

SHARED = ("Status", "PARTICIPATING", "Write", "Publish", "SendTo", "SendToWorker", "ReplicaAlert")
"""The classes that the simulator compares by identity, and the constants made of them."""
PACKAGES = ("connserver", "gossip")
SHARED_MODULES = (errors, workers)
"""The modules whose classes the simulator catches and matches."""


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
    """Load the core of the last release. Raise CommitMissing if this checkout lacks it."""
    with TemporaryDirectory() as folder:
        unpack(RELEASES[-1], Path(folder), *PACKAGES)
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
    sys.modules.update({module.__name__: module for module in SHARED_MODULES})
    its_protocol = import_module("gossip.consensus.protocol")
    for name in SHARED:  # before the other modules import them
        setattr(its_protocol, name, getattr(protocol, name))
    replicas = import_module("gossip.consensus.replica_host")
    wire, encoding = import_module("gossip.consensus.wire"), import_module("gossip.wal.encoding")
    return Core(import_module("connserver.cluster.feature_levels").KNOWN, replicas, wire, encoding)
