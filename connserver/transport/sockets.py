"""Creates all ZeroMQ sockets, with the options that they need.

Each option overrides one of these default behaviours, observed with libzmq 4.3.5:

* ROUTER_MANDATORY: a ROUTER silently drops messages for an unknown peer or above its high-water mark.
* IMMEDIATE: a DEALER queues messages for a peer that is not connected.
* ROUTER_HANDOVER: a second peer with the same identity is ignored.
* RECONNECT_IVL: reconnecting takes 100 ms.
* HEARTBEAT_*: a SUB or PUB does not notice that the other host has lost power or its network. The SUB
  receives nothing more, and the PUB queues everything that it publishes.
* TCP_MAXRT: Linux retransmits for about 15 minutes on a connection that a firewall or NAT has forgotten.
  Backpressure does not trigger this timeout: ZeroMQ's thread reads until SOCKET_HIGH_WATER messages wait.
* TCP_KEEPALIVE*: an end that has nothing to send never notices that its connection was forgotten.
* CONNECT_TIMEOUT: during an outage, Linux's pauses between attempts to connect grow to a minute.
* LINGER: a process waits at exit for unsent messages.
* CURVE_*: connections are neither encrypted nor authenticated. Set for TCP if the context has a keyring.
* HANDSHAKE_IVL: a rejected process finds out only after 30 s.

Without Unix sockets, `ipc://PATH` stands for a port with its own CURVE key (`connserver.transport.loopback`).

Messages in flight are lost when a connection breaks, so every protocol above this layer numbers its messages.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from collections.abc import Callable
from enum import Enum
from errno import ENODEV
from itertools import count

import zmq
from zmq.utils import z85

from connserver import system
from connserver.errors import ClusterError
from connserver.limits import (
    DEALER_LOST_MS,
    SOCKET_HIGH_WATER,
    SUBSCRIBER_LOST_MS,
    SUBSCRIBER_PING_MS,
    WIRE_MESSAGE_BYTES,
)
from connserver.transport import loopback
from connserver.transport.chunks import CHUNK_BYTES, MARK, Reassembler, split
from connserver.transport.links import RECONNECT_MS, Links, LoopbackLink, join
from connserver.transport.links import split as split_endpoint
from connserver.transport.security import KeyPair, Keyring, key_pair
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST, is_address

# Precomputed for the hot path: pyzmq's send_multipart and recv_multipart double the cost of a message, and so
# does combining flags each time.
_NOW, _MORE = zmq.NOBLOCK, zmq.NOBLOCK | zmq.SNDMORE
_RCVMORE = zmq.RCVMORE

_SUCCEEDED = zmq.EVENT_HANDSHAKE_SUCCEEDED
_FAILED = (
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)

_numbers = count()

IPC = "ipc://"

KEEPALIVE_IDLE_S = 2
KEEPALIVE_PROBES = 3
"""They are a second apart, so the last is unanswered after DEALER_LOST_MS."""

HANDSHAKE_TIMEOUT_MS = 2_000
"""Timeout of the CURVE handshake. It is below GOSSIP_RECONNECT_MS, so that failures are noticed."""


class Socket(zmq.Socket[bytes]):
    """A socket without pyzmq's wrapper around `send`, which has options not used here and takes three times
    as long.

    `on_chunk(frames)` is called for each chunk of a large message that arrives (see
    `connserver.transport.chunks`). The socket's user must update its `loopback_link`, as a `Port` does.
    """

    send = zmq.backend.Socket.send  # type: ignore[assignment]
    reassembler: Reassembler
    on_chunk: Callable[[list[bytes]], None]
    loopback_link: LoopbackLink | None = None


class Context(zmq.Context[Socket]):
    """The ZeroMQ context of a process. If it has a `keyring`, TCP connections are encrypted with its keys,
    and only members of the cluster are admitted.

    Call `links.update` regularly, so that sockets follow changes of keys and addresses; the context of
    `driver.open_context` does it.
    """

    keyring: Keyring | None = None
    admits_members: bool = False
    links: Links
    loopback_keys: dict[bytes, bytes]
    """The public key that each loopback port admits, by the ZAP domain of its socket."""


class SendResult(Enum):
    """The result of sending a message."""

    YES = "in the queue of the peer"
    UNREACHABLE = "the peer is not connected"
    FULL = "the peer's queue is full"


def context(keyring: Keyring | None = None) -> Context:
    """Create the context of this process. It must be created after the fork.

    Processes with connections to other machines use `driver.open_context`.
    """
    ctx = Context()
    ctx.keyring, ctx.links, ctx.loopback_keys = keyring, Links(keyring), {}
    # With SCHED_BATCH, ZeroMQ's threads do not preempt the thread that wakes them, so a send does not wait
    # until the message is on its way. ZeroMQ aborts the process if the policy is forbidden.
    if (policy := system.batch_scheduling_policy()) is not None:
        ctx.set(zmq.THREAD_SCHED_POLICY, policy)
    return ctx


def _create_socket(ctx: Context, kind: int) -> Socket:
    socket: Socket = ctx.socket(kind, socket_class=Socket)
    socket.reassembler, socket.on_chunk = Reassembler(), _ignore
    socket.setsockopt(zmq.LINGER, 0)
    socket.setsockopt(zmq.IPV6, 1)
    socket.setsockopt(zmq.SNDHWM, SOCKET_HIGH_WATER)
    socket.setsockopt(zmq.RCVHWM, SOCKET_HIGH_WATER)
    socket.setsockopt(zmq.MAXMSGSIZE, WIRE_MESSAGE_BYTES)
    socket.setsockopt(zmq.RECONNECT_IVL, int(RECONNECT_MS.first))
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, int(RECONNECT_MS.longest))
    socket.setsockopt(zmq.CONNECT_TIMEOUT, DEALER_LOST_MS)
    return socket


def _drop_dead_connections(socket: Socket, *, enabled: bool = True) -> None:
    """Have the kernel end a connection, busy or idle, whose peer acknowledges nothing for DEALER_LOST_MS."""
    socket.setsockopt(zmq.TCP_MAXRT, DEALER_LOST_MS if enabled else 0)
    socket.setsockopt(zmq.TCP_KEEPALIVE, 1 if enabled else -1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, KEEPALIVE_IDLE_S)
    socket.setsockopt(zmq.TCP_KEEPALIVE_INTVL, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_CNT, KEEPALIVE_PROBES)


def _ignore(frames: list[bytes]) -> None:
    pass


def _admit_members(context: Context) -> None:
    """Start the ZAP handler (ZeroMQ RFC 27), which authenticates connections to encrypted sockets.

    The handler runs in a thread, so that a busy event loop does not delay connections. It ends with the
    context.
    """
    if context.admits_members:
        return
    context.admits_members = True
    # Not `context.socket`, because `Context.destroy` would close it in another thread than this one.
    requests: zmq.Socket[bytes] = zmq.Socket(context, zmq.REP)
    requests.setsockopt(zmq.LINGER, 0)
    requests.bind("inproc://zeromq.zap.01")
    arguments = requests, context.keyring, context.loopback_keys
    threading.Thread(target=_serve_zap, args=arguments, name="admission", daemon=True).start()


def _serve_zap(
    requests: zmq.Socket[bytes], keyring: Keyring | None, loopback_keys: dict[bytes, bytes]
) -> None:
    with contextlib.suppress(zmq.ContextTerminated):
        while True:
            version, number, domain, _address, _identity, mechanism, *keys = requests.recv_multipart()
            if mechanism != b"CURVE":
                is_member = False
            elif domain:
                is_member = loopback_keys.get(domain) == z85.encode(keys[0])
            else:
                is_member = keyring is not None and keyring.admits(z85.encode(keys[0]))
            # After status 300 the peer retries. After 400 it would not, even once it has the right secret.
            # The key of a loopback port never changes.
            status = b"200" if is_member else b"400" if domain else b"300"
            requests.send_multipart([version, number, status, b"", b"", b""])
    requests.close()


def _connect(socket: Socket, endpoint: str, *, urgent: bool = False) -> None:
    context = socket.context if endpoint.startswith("tcp://") else None
    if isinstance(context, Context) and (
        context.keyring is not None or not is_address(split_endpoint(endpoint)[0])
    ):
        context.links.connect(socket, endpoint, urgent=urgent)
    elif _is_loopback(endpoint):
        _set_loopback_options(socket)
        socket.loopback_link = LoopbackLink(endpoint.removeprefix(IPC))
        socket.loopback_link.update(socket)
    else:
        socket.connect(endpoint)


def bind(socket: Socket, endpoint: str) -> str:
    """Bind a socket; returns the endpoint for peers, with the port if a wildcard was given.

    A host name stands for all its addresses that this machine has. It is looked up now; ClusterError if it
    has no address.
    """
    if _is_loopback(endpoint):
        _bind_loopback(socket, endpoint.removeprefix(IPC))
        return endpoint
    context = socket.context if endpoint.startswith("tcp://") else None
    if isinstance(context, Context) and context.keyring is not None:
        _admit_members(context)
        socket.setsockopt(zmq.HANDSHAKE_IVL, HANDSHAKE_TIMEOUT_MS)
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, context.keyring.pairs[0].private)
    if context is not None and not is_address(split_endpoint(endpoint)[0]):
        return _bind_name(socket, *split_endpoint(endpoint))
    socket.bind(endpoint)
    return socket.getsockopt_string(zmq.LAST_ENDPOINT)


def _is_loopback(endpoint: str) -> bool:
    return not system.HAS_UNIX_SOCKETS and endpoint.startswith(IPC)


def _set_loopback_options(socket: Socket) -> None:
    socket.setsockopt(zmq.IPV6, 0)
    _drop_dead_connections(socket, enabled=False)  # no host can be lost; under Wine, accepts would fail
    socket.setsockopt(zmq.HANDSHAKE_IVL, int(loopback.HANDSHAKE_TIMEOUT_S * 1000))
    # This also limits the frames of a handshake. `send` splits larger messages.
    socket.setsockopt(zmq.MAXMSGSIZE, 2 * CHUNK_BYTES)


def _bind_loopback(socket: Socket, path: str) -> None:
    context, key, domain = socket.context, loopback.new_key(), b"loopback-%d" % next(_numbers)
    assert isinstance(context, Context)
    pair = key_pair(key.hex())
    context.loopback_keys[domain] = pair.public
    _admit_members(context)
    _set_loopback_options(socket)
    socket.setsockopt(zmq.ZAP_DOMAIN, domain)
    socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.CURVE_SECRETKEY, pair.private)
    socket.bind(join(system.LOOPBACK, "*"))
    _, port = split_endpoint(socket.getsockopt_string(zmq.LAST_ENDPOINT))
    try:
        loopback.write_address(path, int(port), key)
    except OSError as error:  # callers expect what binding a Unix socket raises
        raise zmq.ZMQError(error.errno, f"{path} cannot be written: {error.strerror}") from error


def _bind_name(socket: Socket, name: str, port: str) -> str:
    addresses = RESOLVER.find(name)
    if not addresses:
        raise ClusterError(f"the addresses of this machine's name, {name}, cannot be found: {UNKNOWN_HOST}")
    bound, missing = [], None
    for address in addresses:
        try:
            socket.bind(join(address, port))
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EADDRNOTAVAIL, ENODEV):  # on Windows, `errno` has another number
                raise
            missing = error
        else:
            bound.append(socket.getsockopt_string(zmq.LAST_ENDPOINT))
            port = split_endpoint(bound[0])[1]
    if missing is not None and not bound:
        raise missing
    # With several addresses, return the name, so that each peer picks one that it can reach.
    return bound[0] if len(bound) == 1 else join(name, port)


def router(ctx: Context) -> Socket:
    """A socket with many peers, each known by its identity. Sending to an unknown peer fails."""
    socket = _create_socket(ctx, zmq.ROUTER)
    socket.setsockopt(zmq.ROUTER_MANDATORY, 1)
    socket.setsockopt(zmq.ROUTER_HANDOVER, 1)
    _drop_dead_connections(socket, enabled=system.HAS_USER_TIMEOUT)
    return socket


def dealer(ctx: Context, identity: bytes, endpoint: str) -> Socket:
    """A connection to a ROUTER. `identity` (1–255 bytes, not beginning with NUL) is the name of this end."""
    socket = _create_dealer(ctx, identity)
    _connect(socket, endpoint)
    return socket


def watched_dealer(ctx: Context, identity: bytes, endpoint: str) -> tuple[Socket, PeerMonitor]:
    """Create a DEALER and a `PeerMonitor` that is attached before it connects.

    The monitor detects an exit when the first reconnect is refused, so this socket reconnects quickly.
    """
    socket = _create_dealer(ctx, identity)
    socket.setsockopt(zmq.CONNECT_TIMEOUT, 0)  # the monitor would take a timeout for a refusal
    monitor = PeerMonitor(ctx, socket)
    _connect(socket, endpoint, urgent=True)
    return socket, monitor


def _create_dealer(ctx: Context, identity: bytes) -> Socket:
    socket = _create_socket(ctx, zmq.DEALER)
    socket.setsockopt(zmq.IDENTITY, identity)
    socket.setsockopt(zmq.IMMEDIATE, 1)
    _drop_dead_connections(socket)
    return socket


def public_router(ctx: Context, keys: KeyPair, max_message_bytes: int) -> Socket:
    """An encrypted ROUTER for clients without the cluster secret, which must authenticate in their messages.

    Its context must have no keyring.
    """
    socket = router(ctx)
    _drop_dead_connections(socket, enabled=False)  # as in `public_dealer`
    socket.setsockopt(zmq.MAXMSGSIZE, max_message_bytes)
    socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.CURVE_SECRETKEY, keys.private)
    return socket


def public_dealer(ctx: Context, endpoint: str, server_key: bytes) -> Socket:
    """A connection to a `public_router`. It becomes writable only if the server has proved that it owns
    `server_key`."""
    socket = _create_dealer(ctx, os.urandom(8).hex().encode())
    _drop_dead_connections(socket, enabled=False)  # its requests are not resent, so they must outlast a stall
    public, private = zmq.curve_keypair()
    socket.setsockopt(zmq.CURVE_PUBLICKEY, public)
    socket.setsockopt(zmq.CURVE_SECRETKEY, private)
    socket.setsockopt(zmq.CURVE_SERVERKEY, server_key)
    socket.connect(endpoint)
    return socket


def publisher(ctx: Context) -> Socket:
    """Sends to all subscribers; messages for slow ones are dropped silently."""
    socket = _create_socket(ctx, zmq.PUB)
    socket.setsockopt(zmq.TCP_MAXRT, SUBSCRIBER_LOST_MS)  # for a host that is lost before its first heartbeat
    return socket


def subscriber(ctx: Context, endpoint: str, topics: list[bytes]) -> Socket:
    """A connection to one publisher, so that it can be closed alone.

    If one end on another machine is silent for SUBSCRIBER_LOST_MS, the other drops the connection with its
    queue, and ZeroMQ connects again.
    """
    socket = _create_socket(ctx, zmq.SUB)
    if endpoint.startswith("tcp://"):
        socket.setsockopt(zmq.HEARTBEAT_IVL, SUBSCRIBER_PING_MS)
        socket.setsockopt(zmq.HEARTBEAT_TIMEOUT, SUBSCRIBER_LOST_MS)
        socket.setsockopt(zmq.HEARTBEAT_TTL, SUBSCRIBER_LOST_MS)
    for topic in topics:
        socket.setsockopt(zmq.SUBSCRIBE, topic)
    _connect(socket, endpoint)
    return socket


class Peer(Enum):
    """What a PeerMonitor has found out about a peer."""

    CONNECTED = "the connection works"
    EXITED = "the process has exited: its connection ended, and new ones are refused"
    OTHER_SECRET = "it accepts none of this process's secrets"


class PeerMonitor:
    """Detects that a socket's peer has exited or uses a different secret.

    Pass the messages that arrive on `socket` to `read`. A lost host is not detected, because it does not
    refuse connections.
    """

    def __init__(self, ctx: Context, watched: Socket) -> None:
        self._watched = watched
        address = f"inproc://refusals-{next(_numbers)}"  # a name that was used before may still be taken
        watched.monitor(address, zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED | _SUCCEEDED | _FAILED)
        self.socket = _create_socket(ctx, zmq.PAIR)
        self.socket.connect(address)
        self._is_connected = self._was_connected = self._has_failed = False

    def read(self, frames: list[bytes]) -> Peer | None:
        """Interpret a monitor event; None if it is irrelevant. Results repeat with each reconnect."""
        event = int.from_bytes(frames[0][:2], sys.byteorder)  # pyzmq's parser would import asyncio and ssl
        if event == _SUCCEEDED:
            self._is_connected = self._was_connected = True
            return Peer.CONNECTED
        if event & _FAILED:
            self._has_failed = True
            return None if self._is_connected else Peer.OTHER_SECRET
        if event == zmq.EVENT_DISCONNECTED:
            # After a failed handshake, this event is for that connection, not for a working one with another
            # key.
            self._is_connected, self._has_failed = self._is_connected and self._has_failed, False
            return None
        return Peer.EXITED if self._was_connected and not self._is_connected else None

    def close(self) -> None:
        """Stop monitoring. Call it before closing either socket, or ZeroMQ waits for a reader."""
        self._watched.disable_monitor()


def send(socket: Socket, frames: list[bytes]) -> SendResult:
    """Send without blocking, in chunks if necessary. Expected failures are returned, not raised."""
    if len(frames[-1]) > CHUNK_BYTES:
        outcomes = (send(socket, [*frames[:-1], chunk]) for chunk in split(frames[-1]))
        return next((outcome for outcome in outcomes if outcome is not SendResult.YES), SendResult.YES)
    try:
        for frame in frames[:-1]:
            socket.send(frame, _MORE)
        socket.send(frames[-1], _NOW)
    except zmq.Again:
        return SendResult.FULL
    except zmq.ZMQError as error:
        if error.errno == zmq.EHOSTUNREACH:
            return SendResult.UNREACHABLE
        raise
    return SendResult.YES


def receive(socket: Socket) -> list[bytes] | None:
    """Return the frames of the next message, or None if no complete message is available."""
    while True:
        try:
            frames = [socket.recv(_NOW)]
        except zmq.Again:
            return None
        while socket.get(_RCVMORE):  # all frames arrive together
            frames.append(socket.recv(_NOW))
        if not frames[-1].startswith(MARK):
            return frames
        message = socket.reassembler.add(tuple(frames[:-1]), frames[-1])
        if message is not None:
            return [*frames[:-1], message]
        socket.on_chunk(frames)
