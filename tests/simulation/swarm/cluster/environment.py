"""Extends the simulated environment for the swarm."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NoReturn
from unittest.mock import patch

from connserver.admin import client
from connserver.errors import StorageError
from connserver.runtime import process
from gossip.consensus.replica_host import ReplicaHost
from gossip.node import GossipNode
from partition.archive.machine import ArchiveMachine
from partition.features.dispatcher import Dispatcher
from partition.process import worker_state
from tests.simulation.swarm.cluster import plugins, threads
from tests.simulation.swarm.cluster.operator import OperatorConnection
from tests.simulation.swarm.cluster.scripts import Scripts
from tests.simulation.swarm.cluster.supervisors import Supervisors
from tests.simulation.swarm.cluster.world import SwarmWorld
from tests.simulation.whole import processes, wires
from tests.simulation.whole.environment import simulated_environment

Patch = tuple[Any, str, Any]
"""An object, the name of its attribute, and the value that it has during a run."""


def _doubt_archive(access: object, group: int) -> NoReturn:
    """Make a worker that shuts down write a checkpoint."""
    raise StorageError("PostgreSQL is down")


@contextmanager
def swarm_environment(world: SwarmWorld, scripts: Scripts, more: Iterable[Patch]) -> Iterator[None]:
    patches = [
        *plugins.PATCHES,
        *threads.PATCHES,
        (processes, "WALL_S", world.started_at),
        (wires, "DELAY_S", (wires.DELAY_S[0], world.plan.latency_s)),
        (random, "_urandom", world.random.randbytes),  # the source of `SystemRandom` and `secrets`
        (process, "send_status", Supervisors(world).on_status),
        (client, "_Connection", lambda config, locations: OperatorConnection(world, scripts)),
        (worker_state, "archived_group", _doubt_archive),
        # These take much of a run's time, and the other simulations check them.
        (GossipNode, "check_invariants", lambda node: None),
        (ReplicaHost, "check_invariants", lambda host: None),
        (ArchiveMachine, "check_invariants", lambda machine: None),
        *more,
    ]
    with simulated_environment(world), ExitStack() as stack:
        stack.enter_context(patch.dict(Dispatcher.__init__.__kwdefaults__, clock=time.perf_counter))
        for target, attribute, value in patches:
            stack.enter_context(patch.object(target, attribute, value))
        stack.callback(world.end)
        stack.callback(scripts.cancel_all)
        yield
