"""The sockets between gossip processes on different machines; on one machine, `pipes` replaces them.

Every node has a PUB socket to which all others subscribe, and a ROUTER to which each of the others connects a
DEALER. A direct message uses this node's connection to the peer, or the peer's connection to this node if
only that one works. `reconnect` replaces the sockets to a silent peer, because a SUB socket never sends and
so never notices that the other end is gone.

If a peer's process has exited, its host refuses connections, and `PeerEvents.down` reports that at once.
ZeroMQ reports a missing route in the same way, so `PeerEvents.exited` follows only after a test of our own.
`PeerEvents.secret` reports when a peer stops or resumes accepting this node's secrets.

Frames: PUB sends [topic, handshake, payload]. A DEALER sends [topic, payload], which the ROUTER receives
as [handshake, topic, payload], because the handshake is the DEALER's identity. It differs for each
process, so no process takes over another's connection. The topic selects the part of the process that a
payload is for. Gateways on machines without a node send [payload] to the same ROUTER.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress

from msgspec import Struct

from connserver.runtime.web_files.peers import IDENTITY as FILES_CLIENT
from connserver.transport import sockets
from connserver.transport.driver import Port
from connserver.transport.sockets import Peer, PeerMonitor, SendResult
from gossip.peers.handshake import PREFIX, Handshake
from gossip.peers.port_probe import refuses_connections
lazy from connserver.config import Locations

GATEWAY = b"gateway:"
"""The prefix of a gateway's identity."""
OTHER_SECRET_S = 3.0
"""ZeroMQ security handshakes that keep failing for this long mean that the peer has a different secret. The
delay gives all processes time to notice a new secret."""

Receive = Callable[[str, bytes, bytes], None]
"""(peer, topic, payload)"""


class PeerEvents(Struct, frozen=True):
    """The callbacks for whatever arrives from peers. All are called in the event loop.

    * `admits(peer, handshake, published)` decides whether a message is passed on (see Peering).
    * `arriving(peer)`: a chunk of a long message has arrived.
    * `down(peer)`: the connection has ended, and a new one has failed.
    * `exited(peer)`: the reason is that the peer's process has exited.
    * `secret(peer, fits)`: the peer accepts or rejects this node's secret.
    * `gateway(identity, payload)`: a message from a gateway on a machine without a node.
    * `files(identity, payload)`: a request for the published web files.
    * `stranger(payload)` returns the reply to a gossip process that is not a peer, or b"".
    """

    published: Receive
    direct: Receive = lambda peer, topic, payload: None
    down: Callable[[str], None] = lambda peer: None
    exited: Callable[[str], None] = lambda peer: None
    secret: Callable[[str, bool], None] = lambda peer, fits: None
    gateway: Callable[[bytes, bytes], None] = lambda identity, payload: None
    admits: Callable[[str, bytes, bool], bool] = lambda peer, handshake, published: True
    arriving: Callable[[str], None] = lambda peer: None
    stranger: Callable[[bytes], bytes] = lambda payload: b""
    files: Callable[[bytes, bytes], None] = lambda identity, payload: None


class PeerLinks:
    """Connections to all `peers`, subscribed to `topics`."""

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
        self._context = context
        self._handshake = own.encode()
        self._topics = topics
        self._events = events
        self._failing_since: dict[str, float] = {}
        self._probed: set[str] = set()
        """The peers whose port is being tested."""
        self._names = {PREFIX + peer.encode(): peer for peer in peers}
        self._callers: dict[str, bytes] = {}
        """The handshake with which each peer has connected to this process."""
        self._publisher = sockets.publisher(context)
        router = sockets.router(context)
        self._router = Port(loop, router, self._from_router, self._chunk_from_router)
        self._subscribers: dict[str, Port] = {}
        self._dealers: dict[str, Port] = {}
        self._monitors: dict[str, tuple[PeerMonitor, Port]] = {}
        try:
            sockets.bind(self._publisher, locations.publish_endpoint(own.node))
            sockets.bind(router, locations.peer_endpoint(own.node))
        except Exception:
            self.close()
            raise
        for peer in self._names.values():
            self._connect(peer, locations)

    def publish(self, topic: bytes, payload: bytes) -> None:
        """Send to all subscribers of the topic. Slow ones may miss it."""
        is_for_peers = topic in self._topics
        sockets.send(self._publisher, [topic, self._handshake, payload] if is_for_peers else [topic, payload])

    def send(self, peer: str, topic: bytes, payload: bytes) -> SendResult:
        """Send to one peer, over the connection that works.

        A node that is still in a log but not in cluster.toml any more is unreachable.
        """
        if peer not in self._dealers:
            return SendResult.UNREACHABLE
        outcome = self._dealers[peer].send([topic, payload])
        if outcome is not SendResult.YES:
            caller = self._callers.get(peer, b"")
            outcome = self._router.send([caller, topic, self._handshake, payload])
        return outcome

    def send_gateway(self, identity: bytes, payload: bytes) -> SendResult:
        """Send to a gateway that has joined from another machine, or to a client for web files."""
        return self._router.send([identity, payload])

    def reconnect(self, peer: str, locations: Locations) -> None:
        """Replace the sockets to a peer, which has these addresses. What was queued in them is lost."""
        self._stop_watching(peer)
        self._subscribers.pop(peer).close()
        self._dealers.pop(peer).close()
        self._connect(peer, locations)

    def close(self) -> None:
        """Close everything; safe to call twice."""
        for peer in list(self._monitors):
            self._stop_watching(peer)
        for port in [*self._subscribers.values(), *self._dealers.values(), self._router]:
            port.close()
        self._publisher.close()

    def _connect(self, peer: str, locations: Locations) -> None:
        subscriber = sockets.subscriber(self._context, locations.publish_endpoint(peer), self._topics)
        endpoint, events = locations.peer_endpoint(peer), self._events
        dealer, monitor = sockets.watched_dealer(self._context, self._handshake, endpoint)
        self._watch(peer, endpoint, monitor)
        handle, handle_direct = (self._handler(peer, each) for each in (events.published, events.direct))
        handle_chunk = self._handler(peer, lambda peer, topic, chunk: events.arriving(peer))
        self._subscribers[peer] = Port(self._loop, subscriber, handle, handle_chunk)
        self._dealers[peer] = Port(self._loop, dealer, handle_direct, handle_chunk)

    def _watch(self, peer: str, endpoint: str, monitor: PeerMonitor) -> None:
        def received(frames: list[bytes]) -> None:
            event = monitor.read(frames)
            if event is Peer.OTHER_SECRET:
                now = self._loop.time()
                if now - self._failing_since.setdefault(peer, now) >= OTHER_SECRET_S:
                    self._events.secret(peer, False)
            elif event is not None and self._failing_since.pop(peer, None) is not None:
                self._events.secret(peer, True)
            if event is Peer.EXITED:
                self._events.down(peer)
                self._confirm_exit(peer, endpoint)

        self._monitors[peer] = monitor, Port(self._loop, monitor.socket, received)

    def _confirm_exit(self, peer: str, endpoint: str) -> None:
        """A node that took a cut for the exit of the others would not know that it is isolated."""

        def probe() -> None:
            has_exited = refuses_connections(endpoint)
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(report, has_exited)

        def report(has_exited: bool) -> None:
            self._probed.discard(peer)
            if has_exited and peer in self._monitors:
                self._events.exited(peer)

        if peer not in self._probed:
            self._probed.add(peer)
            threading.Thread(target=probe, daemon=True).start()

    def _stop_watching(self, peer: str) -> None:
        monitor, port = self._monitors.pop(peer)
        monitor.close()
        port.close()

    def _handler(self, peer: str, receive: Receive) -> Callable[[list[bytes]], None]:
        older = Handshake(peer).encode()

        def handle(frames: list[bytes]) -> None:
            if frames[0] not in self._topics or not 2 <= len(frames) <= 3:
                return
            handshake = frames[1] if len(frames) == 3 else older
            if self._events.admits(peer, handshake, True):
                receive(peer, frames[0], frames[-1])

        return handle

    def _from_router(self, frames: list[bytes]) -> None:
        peer = self._names.get(frames[0].partition(b" ")[0])
        if peer is not None and len(frames) == 3:
            if self._events.admits(peer, frames[0], False):
                self._callers[peer] = frames[0]
                self._events.direct(peer, frames[1], frames[2])
        elif len(frames) == 2 and frames[0].startswith(GATEWAY):
            self._events.gateway(frames[0], frames[1])
        elif len(frames) == 2 and frames[0].startswith(FILES_CLIENT):
            self._events.files(frames[0], frames[1])
        elif peer is None and len(frames) == 3 and frames[0].startswith(PREFIX):
            answer = self._events.stranger(frames[2])
            if answer:
                self._router.send([frames[0], frames[1], self._handshake, answer])

    def _chunk_from_router(self, frames: list[bytes]) -> None:
        peer = self._names.get(frames[0].partition(b" ")[0])
        if peer is not None and self._events.admits(peer, frames[0], False):
            self._events.arriving(peer)
