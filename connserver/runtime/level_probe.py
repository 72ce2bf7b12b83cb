"""Reads the active feature level of a running node from its heartbeats, without joining the cluster.

A process cannot join first and look afterwards. A node's first heartbeat would announce `OLDEST`, and since
the highest level wins, that would finish an upgrade which the operator may still want to roll back.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.cluster.codec import decode
from connserver.cluster.feature_levels import refuse_retired_level
from connserver.cluster.messages import Heartbeat
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.config import Endpoint
from connserver.errors import WireError
from connserver.transport import sockets
from connserver.transport.security import Keyring
from connserver.util.resolver import RESOLVER

TIMEOUT_S: Final = 3.0
"""The limit for each of resolving, connecting and listening. Heartbeats are at most a second apart."""
POLL_MS: Final = 100


def refuse_retired_cluster(cluster: str, nodes: Sequence[Endpoint], secret_file: Path | None) -> None:
    """Raise ClusterError if `cluster` runs at a retired level. `nodes` has hosts with their `gossip_port`.

    A node that cannot be heard counts as stopped, or no cluster could start while one machine is away.
    """
    with ThreadPoolExecutor(len(nodes)) as pool:
        heartbeats = list(pool.map(lambda node: _next_heartbeat(node, secret_file), nodes))
    levels = [each.level for each in heartbeats if each is not None and _is_running_member(each, cluster)]
    if levels:
        # A node that was down when an upgrade was finished announces its former level for a moment.
        refuse_retired_level(max(levels))


def _is_running_member(heartbeat: Heartbeat, cluster: str) -> bool:
    if heartbeat.cluster != cluster or heartbeat.leaving:
        return False
    return bool(heartbeat.placement)  # a new node learns the level together with the placement


def _next_heartbeat(node: Endpoint, secret_file: Path | None) -> Heartbeat | None:
    address = _listening_address(node)
    if address is None:
        return None
    context = sockets.context(Keyring(secret_file) if secret_file else None)
    try:
        subscriber = sockets.subscriber(context, f"tcp://{address}", [GOSSIP_TOPIC])
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            subscriber.poll(POLL_MS)
            frames = sockets.receive(subscriber)
            if frames is None:
                continue
            with suppress(WireError):
                message = decode(frames[-1])
                if isinstance(message, Heartbeat):
                    return message
        return None
    finally:
        context.destroy(linger=0)


def _listening_address(node: Endpoint) -> Endpoint | None:
    """Try a plain connection, which fails at once if the node is stopped. ZeroMQ would keep retrying."""
    for address in RESOLVER.find(node.host, node.port, TIMEOUT_S):
        with suppress(OSError), socket.create_connection((address, node.port), TIMEOUT_S):
            return Endpoint(address, node.port)
    return None
