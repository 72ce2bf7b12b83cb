"""A fake gossip process and fake workers in the test's process, for tests of a real gateway.

A fake worker implements the whole stream protocol. Methods: `echo` returns its fields; `hold` is answered
when the test wants it; `shout` sends an event to all clients; `tick` the same as a volatile value; `kick`
closes the connection; `sleep` is never answered.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field
from typing import Any

import zmq

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import (
    GatewayAdvice,
    GatewayReport,
    GetRoutes,
    OpenStream,
    OutputKind,
    Outputs,
    RequestKind,
    Requests,
    RouteEntry,
    Routes,
    StreamAck,
    StreamOpened,
    StreamProbe,
    StreamResend,
    WrongGrant,
)
from connserver.cluster.stream import Duplex
from connserver.config import ClusterConfig, Locations, settings_of
from connserver.protocol.ids import even_groups, format_oid, named_id
from connserver.protocol.model import Message, pack, unpack
from connserver.transport import sockets

TICK_S = 0.02


@dataclass
class GroupState:
    """What the worker of a group has done."""

    ran: dict[tuple[int, int, int], Message | None] = field(default_factory=dict)
    calls: list[Message] = field(default_factory=list)
    bound: dict[tuple[int, int], str] = field(default_factory=dict)
    logins: list[Message] = field(default_factory=list)
    gone: list[int] = field(default_factory=list)
    held: list[tuple[int, int, int, Message]] = field(default_factory=list)
    sessions: int = 0


class FakeWorker:
    """One worker with one grant and its own endpoint."""

    def __init__(
        self, context: sockets.Context, endpoint: str, grant: int, group: int, state: GroupState
    ) -> None:
        self.socket = sockets.router(context)
        self.endpoint = sockets.bind(self.socket, endpoint)
        self.grant = grant
        self.group = group
        self.state = state
        self._duplexes: dict[bytes, Duplex] = {}
        self._boots: dict[bytes, int] = {}

    def receive(self) -> None:
        while (frames := sockets.receive(self.socket)) is not None:
            identity, payload = frames
            message = decode(payload)
            if isinstance(message, OpenStream):
                self._open(identity, message)
                continue
            duplex = self._duplexes.get(identity)
            now = time.monotonic()
            if duplex is None or message.grant != self.grant:
                sockets.send(self.socket, [identity, encode(WrongGrant(message.grant, self.grant))])
            elif isinstance(message, Requests):
                if duplex.accept(message.number, message.acked, now):
                    self._requests(identity, message)
            elif isinstance(message, StreamAck | StreamProbe | StreamResend):
                duplex.handle_control(message, now)

    def _open(self, identity: bytes, message: OpenStream) -> None:
        if message.grant != self.grant:
            sockets.send(self.socket, [identity, encode(WrongGrant(message.grant, self.grant))])
            return
        self._boots[identity] = message.boot
        sockets.send(self.socket, [identity, encode(StreamOpened(self.grant, attempt=message.attempt))])
        self._duplexes[identity] = Duplex(
            self.grant, lambda data: sockets.send(self.socket, [identity, data]), time.monotonic()
        )

    def tick(self, greet: bool) -> None:
        for duplex in self._duplexes.values():
            duplex.tick(time.monotonic(), heartbeat=greet)

    def _requests(self, identity: bytes, requests: Requests) -> None:
        boot = self._boots[identity]
        out: list[tuple[list[int], int, int, Message]] = []
        rows = zip(requests.connections, requests.kinds, requests.sequences, requests.bodies, strict=True)
        for connection, kind, sequence, body in rows:
            self._item(boot, connection, kind, sequence, body, out)
        self.output(out, identity)

    def output(self, out: list[tuple[list[int], int, int, Message]], identity: bytes | None = None) -> None:
        """Send items (targets, kind, answer, message) to one or all gateways."""
        if not out:
            return
        columns = [list(column) for column in zip(*out, strict=True)]
        targets, kinds, answers, messages = columns
        bodies = [pack(message) for message in messages]
        for peer in [identity] if identity is not None else list(self._duplexes):
            self._duplexes[peer].send(
                lambda number, acked: Outputs(
                    self.grant, number, acked, 0, 0, targets, [int(kind) for kind in kinds], answers, bodies
                ),
                time.monotonic(),
            )

    def _item(
        self, boot: int, connection: int, kind: int, sequence: int, body: bytes, out: list[Any]
    ) -> None:
        state, place = self.state, (boot, connection)
        if kind == RequestKind.GONE:
            state.gone.append(connection)
            state.bound.pop(place, None)
            return
        message = unpack(body)
        key = (boot, connection, sequence)
        if kind == RequestKind.REJECTED:
            out.append(([connection], OutputKind.REPLY, sequence, message))
        elif key in state.ran:
            if state.ran[key] is not None:
                out.append(([connection], OutputKind.REPLY, sequence, state.ran[key]))
        elif kind == RequestKind.LOGIN:
            self._login(message, place, sequence, out)
        else:
            state.calls.append(message)
            state.ran[key] = self._call(message, place, sequence, out)

    def _login(self, body: Message, place: tuple[int, int], sequence: int, out: list[Any]) -> None:
        state, (boot, connection) = self.state, place
        state.logins.append(body)
        user, message = str(body["user"]), body.get("message")
        oid = format_oid(named_id("user", user))
        answer: Message = {"msg": "login"}
        if isinstance(message, dict) and "id" in message:
            answer["id"] = message["id"]
        state.sessions += 1
        session = format_oid(named_id("user", user) - state.sessions)
        token = f"{session}.secret{state.sessions}"
        state.bound[place] = user
        bound: Message = {"session": session, "user": user, "oid": oid, "resume": token}
        out.append(([connection], OutputKind.BOUND, 0, bound))
        answer.update({"status": 0, "oid": oid, "resume": token, "resume_window_s": 120})
        if message is not None:
            state.ran[boot, connection, sequence] = answer
            out.append(([connection], OutputKind.REPLY, sequence, answer))

    def _call(
        self, message: Message, place: tuple[int, int], sequence: int, out: list[Any]
    ) -> Message | None:
        state, (boot, connection) = self.state, place
        answer: Message = {"msg": message["msg"]}
        if "id" in message:
            answer["id"] = message["id"]
        answer["status"] = 0
        fields = {name: value for name, value in message.items() if name not in ("msg", "id")}
        connected = [number for gateway, number in state.bound if gateway == boot]
        if place not in state.bound and message["msg"] != "methods":
            answer.update({"status": 1, "error": "unauthorized", "reason": "needs a login"})
        elif message["msg"] in ("hold", "sleep"):
            if message["msg"] == "hold":
                state.held.append((boot, connection, sequence, {**answer, **fields}))
            return None
        elif message["msg"] in ("shout", "tick"):
            kind = OutputKind.EVENT if message["msg"] == "shout" else OutputKind.VOLATILE
            event: Message = {"msg": f"{message['msg']}ed", **fields}
            out.append(([connection], OutputKind.REPLY, sequence, answer))
            out.append((connected, kind, 0, event))
            return answer
        elif message["msg"] == "kick":
            out.append(([connection], OutputKind.REPLY, sequence, answer))
            out.append(([connection], OutputKind.CLOSE, 0, {"code": 4003, "reason": "kicked"}))
            return answer
        else:
            answer.update(fields)
        out.append(([connection], OutputKind.REPLY, sequence, answer))
        return answer


class FakeCluster:
    """The gossip process of node n1 and the workers of all groups, in one thread."""

    def __init__(self, config: ClusterConfig) -> None:
        self.config = config
        self.locations = Locations(config)
        self.groups = config.cluster.partition_groups
        self.states = [GroupState() for _ in range(self.groups)]
        self.reports: list[GatewayReport] = []
        self._publishes = self._answers = True
        self._context = sockets.context()
        self._lock = threading.Lock()
        self._stopping = False
        self._version = 0
        self.workers = [self._worker(group) for group in range(self.groups)]
        self._gossip = sockets.router(self._context)
        sockets.bind(self._gossip, self.locations.gossip_endpoint("n1"))
        self._publisher = sockets.publisher(self._context)
        sockets.bind(self._publisher, self.locations.publish_endpoint("n1"))
        self._thread = threading.Thread(target=self._run, name="fake cluster", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._stopping = True
        self._thread.join(10)
        assert not self._thread.is_alive()
        for worker in self.workers:
            worker.socket.close()
        self._gossip.close()
        self._publisher.close()
        self._context.term()

    def _worker(self, group: int) -> FakeWorker:
        endpoint = f"ipc://{self.locations.run_dir()}/w-{group}.sock"
        return FakeWorker(self._context, endpoint, 101 + group, group, self.states[group])

    # --- what a test does -------------------------------------------------------------------------------

    def release(self, group: int) -> None:
        """Answer all requests that are held back."""
        with self._lock:
            state, worker = self.states[group], self.workers[group]
            held, state.held = state.held, []
            for boot, connection, sequence, answer in held:
                state.ran[boot, connection, sequence] = answer
                worker.output([([connection], OutputKind.REPLY, sequence, answer)])

    def fail_over(self, group: int, *, is_published: bool) -> None:
        """Give a group a new grant. From now on, routes are either only published or only sent on request."""
        with self._lock:
            self._publishes, self._answers = is_published, not is_published
            self.workers[group].grant += 1

    # --- the thread -------------------------------------------------------------------------------------

    def _run(self) -> None:
        poller = zmq.Poller()
        for socket in (self._gossip, *(worker.socket for worker in self.workers)):
            poller.register(socket, zmq.POLLIN)
        next_tick = next_greeting = 0.0
        while not self._stopping:
            poller.poll(round(1000 * TICK_S))
            with self._lock:
                self._serve_gossip()
                for worker in self.workers:
                    worker.receive()
                now = time.monotonic()
                if now >= next_tick:
                    next_tick, greet = now + TICK_S, now >= next_greeting
                    if greet:
                        next_greeting = now + 1.0
                        self._publish()
                    for worker in self.workers:
                        worker.tick(greet)

    def _serve_gossip(self) -> None:
        while (frames := sockets.receive(self._gossip)) is not None:
            message = decode(frames[1])
            if isinstance(message, GetRoutes) and self._answers:
                sockets.send(self._gossip, [frames[0], encode(self._routes())])
            elif isinstance(message, GatewayReport):
                self.reports.append(message)
                settings = settings_of(self.config.section_digests)
                sockets.send(self._gossip, [frames[0], encode(GatewayAdvice("", settings))])

    def _publish(self) -> None:
        self._version += 1
        if self._publishes:
            sockets.send(self._publisher, [b"routes", encode(self._routes())])

    def _routes(self) -> Routes:
        entries = [
            RouteEntry(
                worker.group,
                *even_groups(self.groups).partitions(worker.group),
                1,
                0,
                worker.grant,
                "n1",
                worker.endpoint,
                ["n1"],
                "ready",
                "",
            )
            for worker in self.workers
        ]
        return Routes(self.config.digest, "n1", self._version, entries)
