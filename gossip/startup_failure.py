"""Tells the other nodes why a gossip process cannot start, before it exits.

`cs-cluster status` is answered by running nodes, so without this an operator would have to find the reason in
the log of the failed process, perhaps on another host. The heartbeats contain nothing but the reason: they
are those of a node that leaves, without placement, records or sightings, and have their own incarnation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import zmq

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Heartbeat
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.config import Locations
from connserver.errors import WireError
from connserver.limits import FAILURE_CHARS, INCARNATION_LIMIT
from connserver.transport import sockets
from gossip.peers import handshake
from gossip.peers.admission import NodeIdentity
from gossip.peers.links import PeerEvents
from gossip.peers.pipes import connect_peers

HEARTBEATS = 6
"""Several, because the subscriptions of the other nodes need up to RECONNECT_MS.longest to connect."""
INTERVAL_S = 0.1


class StartupFailure:
    """The heartbeats of a failed start. `store_incarnation` is called before a raised one is used. No I/O."""

    def __init__(
        self,
        identity: NodeIdentity,
        incarnation: int,
        reason: str,
        store_incarnation: Callable[[int], None],
    ) -> None:
        self._identity = identity
        self._incarnation = incarnation
        self._number = 0
        self._reason = reason[:FAILURE_CHARS]
        self._store_incarnation = store_incarnation

    def next(self) -> Heartbeat:
        """The next heartbeat to publish."""
        self._number += 1
        own = self._identity
        return Heartbeat(
            cluster=own.cluster,
            node=own.node,
            incarnation=self._incarnation,
            number=self._number,
            leaving=True,
            digest=own.digest,
            placement="",
            sightings=[],
            records=[],
            failure=self._reason,
            process=own.process,
        )

    def receive(self, message: Any) -> None:
        """Process what another node publishes: it may know a higher incarnation of this node."""
        own = self._identity
        if not isinstance(message, Heartbeat):
            return
        if message.cluster != own.cluster or message.digest != own.digest:
            return
        for sighting in message.sightings:
            known = sighting.incarnation, sighting.number
            is_later = sighting.node == own.node and known > (self._incarnation, self._number)
            if is_later and sighting.incarnation + 1 < INCARNATION_LIMIT:
                self._incarnation = sighting.incarnation + 1
                self._number = 0
                self._store_incarnation(self._incarnation)


async def publish(
    loop: asyncio.AbstractEventLoop,
    context: sockets.Context,
    locations: Locations,
    identity: NodeIdentity,
    failure: StartupFailure,
) -> None:
    """Publish the failure for half a second. OSError if an incarnation could not be stored."""

    def admits(_peer: str, announced: bytes, _published: bool) -> bool:
        return handshake.read(announced).level > 0

    def receive(_peer: str, topic: bytes, payload: bytes) -> None:
        """Process another node's heartbeat, which may report a higher incarnation of this node."""
        if topic == GOSSIP_TOPIC:
            try:
                failure.receive(decode(payload))
            except WireError:
                return

    try:
        links = connect_peers(
            loop,
            context,
            locations,
            identity.handshake,
            identity.peers,
            [GOSSIP_TOPIC],
            PeerEvents(receive, admits=admits),
        )
    except zmq.ZMQError:
        return  # another process uses this address, and sends the heartbeats of the node
    try:
        for _ in range(HEARTBEATS):
            await asyncio.sleep(INTERVAL_S)
            links.publish(GOSSIP_TOPIC, encode(failure.next()))
        await asyncio.sleep(INTERVAL_S)
    finally:
        links.close()
