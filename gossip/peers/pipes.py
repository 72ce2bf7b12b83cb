"""The connections between gossip processes on one machine: a pipe in each direction between every pair.

They do the job of `links` with fewer wakeups, because no ZeroMQ threads are involved. Only routes, for
gateways and workers, are still published with ZeroMQ.

A pipe's name is the handshake of the process that connected it. A message consists of its topic's length
(plus PUBLISHED if it went to all peers), the topic, and the payload.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from connserver.transport import sockets
from connserver.transport.pipes import Pipe, PipeServer
from connserver.transport.sockets import SendResult
from gossip.peers.handshake import PREFIX, Handshake
from gossip.peers.links import PeerEvents, PeerLinks
lazy from connserver.config import Locations

PUBLISHED = 0x80


class PeerPipes:
    """Connections to all `peers`, with the methods of PeerLinks. `topics`: those published to peers."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        locations: Locations,
        own: Handshake,
        peers: Iterable[str],
        topics: list[bytes],
        events: PeerEvents,
    ) -> None:
        self._loop = loop
        self._locations = locations
        self._handshake = own.encode()
        self._topics = frozenset(topics)
        self._events = events
        self._names = {PREFIX + peer.encode(): peer for peer in peers}
        self._pipes: dict[str, Pipe] = {}
        self._publisher = sockets.publisher(context)
        try:
            sockets.bind(self._publisher, locations.publish_endpoint(own.node))
            self._server = PipeServer(loop, self._path(own.node), self._received)
        except Exception:
            self._publisher.close()
            raise
        for peer in self._names.values():
            self._connect(peer)

    def publish(self, topic: bytes, payload: bytes) -> None:
        """Send to all peers, or to all subscribers of another topic. Slow ones may miss it."""
        if topic in self._topics:
            before = bytes((PUBLISHED | len(topic),)) + topic
            for pipe in self._pipes.values():
                pipe.send(payload, before)
        else:
            sockets.send(self._publisher, [topic, payload])

    def send(self, peer: str, topic: bytes, payload: bytes) -> SendResult:
        """Send to one peer. A node that is still in a log but not in cluster.toml any more is unreachable."""
        if peer not in self._pipes:
            return SendResult.UNREACHABLE
        return self._pipes[peer].send(payload, bytes((len(topic),)) + topic)

    def send_gateway(self, identity: bytes, payload: bytes) -> SendResult:
        """Gateways on machines without a node cannot reach this one."""
        return SendResult.UNREACHABLE

    def reconnect(self, peer: str, locations: Locations) -> None:
        """Replace the pipe to a peer. What it has not read is lost."""
        self._pipes.pop(peer).close()
        self._connect(peer)

    def close(self) -> None:
        """Close everything; safe to call twice."""
        for pipe in self._pipes.values():
            pipe.close()
        self._server.close()
        self._publisher.close()

    def _path(self, node: str) -> str:
        return self._locations.peer_endpoint(node).removeprefix("ipc://")

    def _connect(self, peer: str) -> None:
        def exited() -> None:
            self._events.down(peer)
            self._events.exited(peer)

        self._pipes[peer] = Pipe(self._loop, self._path(peer), self._handshake, _ignore, on_exited=exited)

    def _received(self, handshake: bytes, data: bytes) -> None:
        peer = self._names.get(handshake.partition(b" ")[0])
        end = 1 + (data[0] & ~PUBLISHED) if data else 0
        if peer is None or not 1 < end <= len(data):
            return
        is_published = bool(data[0] & PUBLISHED)
        if self._events.admits(peer, handshake, is_published):
            receive = self._events.published if is_published else self._events.direct
            receive(peer, data[1:end], data[end:])


def _ignore(data: bytes) -> None:
    """Each pipe is used in one direction: what a peer sends arrives on its own."""


def connect_peers(
    loop: asyncio.AbstractEventLoop,
    context: sockets.Context,
    locations: Locations,
    own: Handshake,
    peers: Iterable[str],
    topics: list[bytes],
    events: PeerEvents,
) -> PeerLinks | PeerPipes:
    """Connect a gossip process to its peers: by pipes on one machine, and by ZeroMQ otherwise."""
    kind = PeerPipes if locations.is_one_machine else PeerLinks
    return kind(loop, context, locations, own, peers, topics, events)
