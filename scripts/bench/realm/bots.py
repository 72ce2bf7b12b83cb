"""The players of scripts/bench/world, which must cost far less than the server that shares their cores.

They speak the protocol as the JavaScript library does: JSON over WebSocket, compact updates and padding.
Each alternates between walking and acting, and repeats its unacknowledged inputs after a border crossing.

*Observers* read each frame on arrival and decode all of it. When an entity in their view gets a route to a
point that its bot has clicked, the time since that click was due is a sample of the latency. The other bots
read their frames just before they act, and skip the rows of other entities.
"""

from __future__ import annotations

import json
import random
import select
import socket
import time
from collections import Counter, deque
from dataclasses import dataclass, field
from heapq import heappush, heapreplace
from typing import Any

import msgspec

from connserver import system
from connserver.devtools.bench import wire
from connserver.protocol.records import pack_record
from connserver.protocol.routes import Route

INPUT_PERIOD_S = 0.5
STEP_TILES = 8
"""How far away a bot clicks, along each axis."""
OBSERVERS = 50
JOINING = 40
"""How many bots log in at the same time."""
JOIN_TIMEOUT_S = 30.0
REMEMBERED_CLICKS = 20

Area = tuple[float, float, float, float]


class OwnValues(msgspec.Struct, gc=False):
    """The part of a frame's `set` that every bot needs."""

    self: list[Any] | None = None
    own: list[Any] | None = None
    near: msgspec.Raw = msgspec.Raw()


class Frame(msgspec.Struct, gc=False):
    """A world's frame."""

    room: str
    all: bool = False
    epoch: int = 0
    avatar: str = ""
    ack: int = 0
    gone: msgspec.Raw = msgspec.Raw()
    set: OwnValues | None = None


read_frame = msgspec.msgpack.Decoder(Frame).decode


@dataclass(slots=True, eq=False)
class Bot:
    """One player. `routes` has the route of each entity in an observer's view, and is None for the others."""

    socket: socket.socket
    routes: dict[str, list[int]] | None
    unread: bytes = b""
    is_upgraded: bool = False
    avatar: str = ""
    zone: str = ""
    epoch: int = 0
    route: list[int] = field(default_factory=list)
    gold: int = 0
    number: int = 0
    pending: deque[tuple[int, bytes, float]] = field(default_factory=deque)
    """The unacknowledged inputs: number, method with arguments, and when each was due."""
    clicks: deque[tuple[str, int, int]] = field(default_factory=deque)
    snapshot_at: float = 0.0
    """When the last full snapshot was read."""


@dataclass(slots=True)
class Counts:
    """What has happened since the last reset. Latencies are in seconds."""

    inputs: int = 0
    acknowledged: int = 0
    frames: int = 0
    gold: int = 0
    bytes: Counter[Bot] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)
    to_others: list[float] = field(default_factory=list)
    to_self: list[float] = field(default_factory=list)
    reports: set[str] = field(default_factory=set)

    def think_calls_per_s(self, since: float) -> float:
        """Return how often all monsters ran `think`, from the replies to `Bots.count` since a Unix time."""
        by_worker: dict[float, list[tuple[float, float]]] = {}
        for worker, at, think_calls in (map(float, report.split()) for report in self.reports if report):
            if at >= since:
                by_worker.setdefault(worker, []).append((at, think_calls))
        spans = [(min(reports), max(reports)) for reports in by_worker.values()]
        return sum((last[1] - first[1]) / (last[0] - first[0]) for first, last in spans if last[0] > first[0])


class Bots:
    """All players. They walk within `area`: left, top, right and bottom."""

    def __init__(self, ports: list[int], area: Area) -> None:
        self.all: list[Bot] = []
        self.counts = Counts()
        self._ports = ports
        self._area = area
        self._random = random.Random(1)
        self._poller = system.Poller()
        self._polled: dict[int, Bot] = {}
        self._due: list[tuple[float, int]] = []
        self._clicked_at: dict[tuple[str, int, int], float] = {}

    def join(self, count: int) -> None:
        """Add bots until there are `count`. The others play meanwhile."""
        joining, deadline = list[Bot](), time.monotonic() + JOIN_TIMEOUT_S
        while joining or len(self.all) < count:
            while len(joining) < JOINING and len(self.all) < count:
                joining.append(self._connect(len(self.all)))
                deadline = time.monotonic() + JOIN_TIMEOUT_S
            self.play(0.02)
            joining = [bot for bot in joining if not bot.zone]
            if time.monotonic() > deadline:
                raise SystemExit(f"{len(joining)} bots could not join: {dict(self.counts.errors)}")

    def _connect(self, number: int) -> Bot:
        connection = socket.create_connection(("127.0.0.1", self._ports[number % len(self._ports)]))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        messages: list[dict[str, Any]] = [
            {"msg": "hello", "protocol": 1, "padding": True, "compact": True},
            {"msg": "login", "user": f"player{number}", "id": 1},
            {"msg": "room.join", "room": "realm", "id": 2},
        ]
        connection.sendall(wire.upgrade("localhost") + b"".join(map(wire.frame, messages)))
        connection.setblocking(False)
        bot = self._polled[connection.fileno()] = Bot(connection, {} if number < OBSERVERS else None)
        self._poller.register(connection.fileno(), select.POLLIN)
        self.all.append(bot)
        heappush(self._due, (time.monotonic() + self._random.uniform(0, 2 * INPUT_PERIOD_S), number))
        return bot

    def close(self) -> None:
        """Disconnect all bots."""
        for bot in self.all:
            bot.socket.close()

    def play(self, seconds: float) -> None:
        """Send the inputs that become due in this time, and read the frames."""
        due, until = self._due, time.monotonic() + seconds
        while (now := time.monotonic()) < until:
            while due and due[0][0] <= now:
                at, number = due[0]
                heapreplace(due, (at + INPUT_PERIOD_S, number))
                self._act(self.all[number], at)
            for fd, _ in self._poller.wait(max(0.0, min(due[0][0] if due else until, until) - now)):
                self._read(self._polled[fd])

    def gather(self) -> None:
        """Teleport all bots into the area."""
        left, top, right, bottom = self._area
        for bot in self.all:
            self.visit(bot, self._random.uniform(left, right), self._random.uniform(top, bottom))

    def count(self) -> None:
        """Ask the workers, through the observers' avatars, how often their monsters ran `think`."""
        for bot in self.all[:OBSERVERS]:
            self._input(bot, b'"realm.count",{}', time.monotonic())

    def visit(self, bot: Bot, x: float, y: float) -> None:
        """Teleport a bot."""
        self._input(bot, b'"realm.visit",{"x":%.2f,"y":%.2f}' % (x, y), time.monotonic())

    # --- inputs ---

    def _act(self, bot: Bot, due: float) -> None:
        if bot.routes is None:
            self._read(bot)
        if not bot.zone:
            return
        if bot.number % 2:
            self._input(bot, b'"realm.act",{}', due)
            return
        (x, y), (left, top, right, bottom) = Route(bot.route, b"").position(time.time()), self._area
        x, y, uniform = min(max(x, left), right), min(max(y, top), bottom), self._random.uniform
        goal_x = int(100 * uniform(max(left, x - STEP_TILES), min(right, x + STEP_TILES)))
        goal_y = int(100 * uniform(max(top, y - STEP_TILES), min(bottom, y + STEP_TILES)))
        bot.clicks.append((bot.avatar, goal_x, goal_y))
        self._clicked_at[bot.clicks[-1]] = due
        if len(bot.clicks) > REMEMBERED_CLICKS:
            self._clicked_at.pop(bot.clicks.popleft(), None)
        self._input(bot, b'"avatar.walk",{"x":%.2f,"y":%.2f}' % (goal_x / 100, goal_y / 100), due)

    def _input(self, bot: Bot, call: bytes, due: float) -> None:
        bot.number += 1
        bot.pending.append((bot.number, call, due))
        self.counts.inputs += 1
        self._send(bot, bot.number, call)

    def _send(self, bot: Bot, number: int, call: bytes) -> None:
        payload = b'["%b",%d,%b]' % (bot.zone.encode(), number, call)
        bot.socket.sendall(b"\x81%c\0\0\0\0%b" % (0x80 | len(payload), payload))

    # --- frames ---

    def _read(self, bot: Bot) -> None:
        try:
            received = bot.socket.recv(1 << 16)
        except BlockingIOError:
            return
        if not received:
            raise SystemExit(f"the gateway has closed a connection: {wire.close_reason(bot.unread)}")
        self.counts.bytes[bot] += len(received)
        data, start = bot.unread + received, 0
        if not bot.is_upgraded:
            _, end_of_head, data = data.partition(wire.HEAD_END)
            bot.is_upgraded = bool(end_of_head)
        while start + 2 <= len(data):
            size, begin = data[start + 1], start + 2
            if size >= 126:
                begin += 2 if size == 126 else 8
                size = int.from_bytes(data[start + 2 : begin])
            if begin + size > len(data):
                break
            opcode, start = data[start], begin + size
            if opcode == 0x82:
                self._on_frame(bot, read_frame(data[begin:start]))
            elif opcode == wire.PING:
                bot.socket.sendall(wire.PONG)
            elif opcode == 0x81:
                self._on_text(bot, json.loads(data[begin:start]))
        bot.unread = data[start:]

    def _on_text(self, bot: Bot, message: dict[str, Any]) -> None:
        if "error" in message:
            self.counts.errors[f"{message['error']}: {message['reason']}"] += 1
        elif message["msg"] == "room.shared":  # merged frames, after the connection was blocked
            self._on_frame(bot, read_frame(pack_record(message)))

    def _on_frame(self, bot: Bot, frame: Frame) -> None:
        counts, values = self.counts, frame.set
        counts.frames += 1
        if frame.epoch < bot.epoch if frame.all else frame.room != bot.zone:
            return
        while bot.pending and bot.pending[0][0] <= frame.ack:
            due = bot.pending.popleft()[2]
            counts.acknowledged += 1
            if bot.routes is not None:
                counts.to_self.append(time.monotonic() - due)
        if frame.all:
            self._on_snapshot(bot, frame)
        if values is not None and values.self is not None:
            bot.route = values.self[1]
        if values is not None and values.own is not None:
            counts.gold += values.own[1]["gold"] - bot.gold
            bot.gold = values.own[1]["gold"]
            counts.reports.add(values.own[2])
        if bot.routes is not None:
            self._observe(bot, bot.routes, frame)

    def _on_snapshot(self, bot: Bot, frame: Frame) -> None:
        if not bot.zone and bot.routes is None:
            self._poller.unregister(bot.socket)
        bot.zone, bot.epoch, bot.avatar = frame.room, frame.epoch, frame.avatar
        bot.snapshot_at = time.monotonic()
        for number, call, _ in bot.pending:
            self._send(bot, number, call)

    def _observe(self, bot: Bot, routes: dict[str, list[int]], frame: Frame) -> None:
        if frame.all:
            routes.clear()
        for _, key in msgspec.msgpack.decode(frame.gone) if frame.gone else ():
            routes.pop(key, None)
        if frame.set is None or not frame.set.near:
            return
        now = time.monotonic()
        for key, row in msgspec.msgpack.decode(frame.set.near).items():
            route = row[1]
            if routes.get(key, route) != route and key != bot.avatar:
                clicked_at = self._clicked_at.get((key, route[-2], route[-1]))
                if clicked_at is not None:
                    self.counts.to_others.append(now - clicked_at)
            routes[key] = route
