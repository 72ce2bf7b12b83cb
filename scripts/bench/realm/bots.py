"""The clients of scripts/bench/world, which must cost far less than the server that shares their cores.

They speak the protocol as the JavaScript library does: JSON over WebSocket, compact updates and padding. They
repeat recent unacknowledged inputs after a full snapshot, and resume on the next gateway if theirs is gone.

*Observers* read each frame on arrival. So does any bot that waits for something, such as a reply or the end
of a failover. The others read their frames just before they act. None decodes the rows of other entities.
"""

from __future__ import annotations

import json
import select
import socket
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import ceil, inf
from random import Random
from typing import Any, Protocol

import msgspec

from connserver import system
from connserver.devtools.bench import wire
from connserver.protocol.records import pack_record

INPUT_PERIOD_S = 0.5
STEP_TILES = 8
"""How far away a bot clicks, along each axis."""
OBSERVERS = 50
JOINING = 150
"""How many bots log in at the same time."""
TIMEOUT_S = 30.0
SLOT_S = 0.005
"""Bots act at multiples of this, so that the process wakes up less often."""
PENDING_S, RECONNECT_S, RETRY_S = 2.0, 0.05, 0.1
RETRYABLE = ("unavailable", "overloaded", "rate_limited", "timeout")
HELLO = {"msg": "hello", "protocol": 1, "padding": True, "compact": True}

_UNIX_OFFSET = time.time() - time.monotonic()


def clock() -> float:
    """Return a monotonic time that can be compared with the times in frames."""
    return time.monotonic() + _UNIX_OFFSET


class Values(msgspec.Struct, gc=False):
    """A frame's `set`."""

    self: list[Any] | None = None
    own: list[Any] | None = None
    near: msgspec.Raw = msgspec.Raw()


class Frame(msgspec.Struct, gc=False):
    """A world's frame."""

    room: str
    t: float = 0.0
    all: bool = False
    epoch: int = 0
    avatar: str = ""
    world: msgspec.Raw = msgspec.Raw()
    ack: int = 0
    gone: msgspec.Raw = msgspec.Raw()
    tiles: msgspec.Raw = msgspec.Raw()
    set: Values | None = None


read_frame = msgspec.msgpack.Decoder(Frame).decode


class Input(msgspec.Struct, gc=False):
    """`call` is the method with its arguments. `route_start` is that of the avatar's route afterwards."""

    number: int
    call: bytes
    due: float
    route_start: float = inf


@dataclass(slots=True)
class Call:
    """A request, and its reply."""

    message: dict[str, Any]
    sent_at: float = field(default_factory=clock)
    answered_at: float = inf
    reply: dict[str, Any] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Bot:
    """One player. `zone` is empty until its connection has had a full snapshot."""

    number: int
    gateway: int
    socket: socket.socket | None = None
    unread: bytes = b""
    is_upgraded: bool = False
    is_polled: bool = False
    resume: str = ""
    avatar: str = ""
    zone: str = ""
    epoch: int = 0
    route: list[int] = field(default_factory=list)
    own: list[Any] = field(default_factory=list)
    inputs: int = 0
    turns: int = 0
    pending: deque[Input] = field(default_factory=deque)
    calls: dict[int, Call] = field(default_factory=dict)
    created_at: float = field(default_factory=clock)
    joined_at: float = inf
    read_at: float = 0.0
    """When it last read a frame."""


@dataclass(slots=True)
class Recording:
    """What has happened since `since`."""

    since: float = field(default_factory=clock)
    acknowledged: int = 0
    resumed: int = 0
    frames: Counter[Bot] = field(default_factory=Counter)
    bytes: Counter[Bot] = field(default_factory=Counter)
    first_frame: dict[Bot, float] = field(default_factory=dict)
    """When each bot read the first frame that was made since."""
    first_ack: dict[Bot, float] = field(default_factory=dict)
    """When each bot read the first acknowledgement of an input that it has sent since."""
    longest_silence: float = 0.0
    """Between two frames of a waiting bot. A silence that spans none of its input periods goes unnoticed."""
    moves: list[tuple[Bot, Input]] = field(default_factory=list)
    routes: list[tuple[Bot, list[int]]] = field(default_factory=list)
    seen: list[tuple[Bot, float, msgspec.Raw]] = field(default_factory=list)
    """The rows that observers have received, and when."""


class Game(Protocol):
    """How bots play."""

    def credentials(self, bot: Bot) -> dict[str, str]:
        """Return the arguments of a bot's login."""

    def act(self, bots: Bots, bot: Bot, due: float) -> float:
        """Send a bot's next inputs, and return the seconds until it acts again."""

    def observe(self, bot: Bot, frame: Frame) -> None:
        """Take a frame of an observer."""


class Bots:
    """All players. `gold_gained` and `gold_lost` add up the changes that they have seen in their bags."""

    def __init__(self, ports: list[int], game: Game, **join_fields: Any) -> None:
        self.all: list[Bot] = []
        self.recording = Recording()
        self.errors = Counter[str]()
        self.gold_gained = self.gold_lost = 0
        self.random = Random(1)
        self._ports = ports
        self._game = game
        self._join_fields = join_fields
        self._poller = system.Poller()
        self._connected: dict[int, Bot] = {}
        self._timers: list[tuple[float, int, Callable[[float], float | None]]] = []
        self._numbers, self._ids = count(), count(1)
        self._padding = b""
        self._is_resting = self._awaits_acks = False

    def join(self, total: int) -> None:
        """Add bots until there are `total`. None acts meanwhile, which makes it quicker."""
        self._is_resting = True
        while len(self.all) < total and self.play_until(lambda: self._count_absent() < JOINING):
            for _ in range(min(JOINING - self._count_absent(), total - len(self.all))):
                self.all.append(bot := self.log_in())
                self.schedule(self.random.uniform(0, 2 * INPUT_PERIOD_S), partial(self._act, bot))
        if len(self.all) < total or not self.play_until(lambda: not self._count_absent()):
            raise SystemExit(f"{self._count_absent()} bots could not join: {dict(self.errors)}")
        self._is_resting = False

    def _count_absent(self) -> int:
        return sum(not bot.zone for bot in self.all)

    def log_in(self) -> Bot:
        """Connect a new player, who joins the world and does nothing."""
        number = next(self._numbers)
        self._connect(bot := Bot(number, number))
        return bot

    def close(self) -> None:
        """Disconnect all bots."""
        for bot in list(self._connected.values()):
            self._disconnect(bot)

    def record(self, *, awaits_acks: bool = False) -> Recording:
        """Start a new recording. Its `first_frame` and `first_ack` are exact only with `awaits_acks`."""
        self.recording, self._awaits_acks = Recording(), awaits_acks
        self.recording.routes += [(bot, bot.route) for bot in self.all]
        for bot in self.all if awaits_acks else ():
            self._set_polled(bot, True)
        return self.recording

    # --- time ---

    def schedule(self, after_s: float, action: Callable[[float], float | None]) -> None:
        """Call `action` with the time at which it is due, and again after any seconds that it returns."""
        heappush(self._timers, (ceil((clock() + after_s) / SLOT_S) * SLOT_S, next(self._ids), action))

    def play(self, seconds: float) -> None:
        """Send what becomes due in this time, and read the frames."""
        timers, until = self._timers, clock() + seconds
        while (now := clock()) < until:
            while timers and timers[0][0] <= now:
                due, order, action = heappop(timers)
                if period := action(due):
                    heappush(timers, (due + period, order, action))
            for fd, _ in self._poller.wait(min(timers[0][0] if timers else until, until) - clock()):
                self._read(self._connected[fd])

    def play_until(self, is_done: Callable[[], bool], timeout_s: float = TIMEOUT_S) -> bool:
        """Play until a condition holds, and return whether it does."""
        deadline = clock() + timeout_s
        while not is_done() and clock() < deadline:
            self.play(0.03)
        return is_done()

    def finish(self, is_done: Callable[[], bool], patience_s: float = 2.0) -> bool:
        """Like `play_until`, but stop acting after `patience_s`, so that an overloaded server can answer."""
        self._is_resting = not self.play_until(is_done, patience_s)
        self.play_until(is_done)
        self._is_resting = False
        return is_done()

    def _act(self, bot: Bot, due: float) -> float:
        if not bot.is_polled:
            self._read(bot)
        return self._game.act(self, bot, due) if bot.route and not self._is_resting else INPUT_PERIOD_S

    # --- sending ---

    def input(self, bot: Bot, call: bytes, due: float) -> None:
        """Send an input, at once or after the next full snapshot."""
        bot.inputs += 1
        bot.pending.append(Input(bot.inputs, call, due))
        if bot.zone:
            self._send_input(bot, bot.pending[-1])

    def move(self, bot: Bot, call: bytes, due: float) -> None:
        """Send an input that gives the avatar a new route, as a sample of the latency."""
        self.input(bot, call, due)
        self.recording.moves.append((bot, bot.pending[-1]))

    def call(self, bot: Bot, method: str, **arguments: Any) -> Call:
        """Send a request to the world, and repeat it until it has a final reply."""
        number = next(self._ids)
        call = bot.calls[number] = Call({"msg": method, "room": "realm", "id": number, **arguments})
        if not bot.is_polled:
            bot.read_at = call.sent_at  # or the frames that it has left unread would count as silence
            self._set_polled(bot, True)
        self._send_call(bot, call)
        return call

    def _send_input(self, bot: Bot, sent: Input) -> None:
        payload = b'["%b",%d,%b]' % (bot.zone.encode(), sent.number, sent.call)
        self._send(bot, b"\x81%c\0\0\0\0%b" % (0x80 | len(payload), payload))

    def _send_call(self, bot: Bot, call: Call) -> None:
        self._send(bot, wire.frame(call.message) + (self._padding if bot.inputs else b""))

    def _send(self, bot: Bot, data: bytes) -> None:
        if bot.socket is not None:
            with suppress(ConnectionError):  # the next read notices it too
                bot.socket.sendall(data)

    # --- connections ---

    def _connect(self, bot: Bot) -> None:
        bot.socket = socket.socket()
        self._connected[bot.socket.fileno()] = bot
        if bot.socket.connect_ex(("127.0.0.1", self._ports[bot.gateway % len(self._ports)])):
            self._reconnect(bot)
            return
        bot.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        bot.socket.setblocking(False)
        resume = {"msg": "session.resume", "resume": bot.resume, "rooms": [{"room": "realm", "seq": 0}]}
        login = resume if bot.resume else {"msg": "login", **self._game.credentials(bot)}
        self._send(bot, wire.upgrade("localhost") + wire.frame(HELLO) + wire.frame(login))
        self._set_polled(bot, True)

    def _disconnect(self, bot: Bot) -> None:
        assert bot.socket is not None
        self._set_polled(bot, False)
        del self._connected[bot.socket.fileno()]
        bot.socket.close()
        bot.socket, bot.unread, bot.is_upgraded, bot.zone, bot.epoch = None, b"", False, "", 0

    def _reconnect(self, bot: Bot, after_s: float = 0.0) -> None:
        self._disconnect(bot)
        bot.gateway += 1
        self.schedule(max(after_s, self.random.uniform(0, RECONNECT_S)), lambda _: self._connect(bot))

    def _set_polled(self, bot: Bot, is_polled: bool) -> None:
        if is_polled != bot.is_polled and bot.socket is not None:
            bot.is_polled = is_polled
            if is_polled:
                self._poller.register(bot.socket, select.POLLIN)
            else:
                self._poller.unregister(bot.socket)

    # --- receiving ---

    def _read(self, bot: Bot) -> None:
        if bot.socket is None:
            return
        try:
            received = bot.socket.recv(1 << 16)
        except BlockingIOError:
            self._set_polled(bot, True)  # to see when the silence ends
            return
        except ConnectionError:
            received = b""
        if not received:
            self._reconnect(bot)
            return
        self.recording.bytes[bot] += len(received)
        data, start, now = bot.unread + received, 0, clock()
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
                self._on_frame(bot, read_frame(data[begin:start]), now)
            elif opcode == wire.PING:
                self._send(bot, wire.PONG)
            elif opcode == 0x81:
                self._on_text(bot, json.loads(data[begin:start]), now)
                if bot.socket is None:
                    return
            else:
                self.errors[f"closed: {wire.close_reason(data[:start])}"] += 1
        bot.unread = data[start:]
        if bot.is_polled and bot.number >= OBSERVERS and bot.zone and not bot.calls:
            self._set_polled(bot, self._awaits_acks and bot not in self.recording.first_ack)

    def _on_text(self, bot: Bot, message: dict[str, Any], now: float) -> None:
        name, error, wait_s = message["msg"], message.get("error"), message.get("retry_after_ms", 0) / 1000
        if error:
            self.errors[f"{name}: {message.get('code', error)}"] += 1
        if name == "room.shared":  # merged frames, after the connection was blocked
            self._on_frame(bot, read_frame(pack_record(message)), now)
        elif name == "hello" and "wake_bytes" in message and not self._padding:
            self._padding = wire.frame([" " * message["wake_bytes"]])  # type: ignore[arg-type]
        elif name in ("login", "session.resume"):
            if error in RETRYABLE:
                self._reconnect(bot, wait_s)
            else:
                self._on_session(bot, message)
        elif call := bot.calls.get(message.get("id", 0)):
            if error in RETRYABLE:
                self.schedule(max(wait_s, RETRY_S), lambda _: self._send_call(bot, call))
            else:
                call.reply, call.answered_at = message, now
                del bot.calls[message["id"]]

    def _on_session(self, bot: Bot, reply: dict[str, Any]) -> None:
        if "error" in reply:
            raise SystemExit(f"a bot's {reply['msg']} has failed: {reply['reason']}")
        for call in bot.calls.values():
            self._send_call(bot, call)
        if bot.resume:
            self.recording.resumed += 1
        else:
            self.call(bot, "room.join", **self._join_fields)
        bot.resume = reply["resume"]

    def _on_frame(self, bot: Bot, frame: Frame, now: float) -> None:
        if frame.epoch < bot.epoch if frame.all else frame.room != bot.zone:
            return
        recording, values = self.recording, frame.set
        recording.frames[bot] += 1
        if bot.is_polled:
            silence = now - max(bot.read_at, bot.created_at, recording.since)
            recording.longest_silence = max(recording.longest_silence, silence)
            if frame.t > recording.since:
                recording.first_frame.setdefault(bot, now)
        bot.read_at = now
        if values is not None:
            if values.self is not None and values.self[1] != bot.route:
                bot.route = values.self[1]
                recording.routes.append((bot, bot.route))
            if values.own is not None:
                self._on_own(bot, values.own)
        while frame.ack and bot.pending and bot.pending[0].number <= frame.ack:
            done = bot.pending.popleft()
            done.route_start = bot.route[0] / 1000
            recording.acknowledged += 1
            if done.due > recording.since:
                recording.first_ack.setdefault(bot, now)
        if frame.all:
            bot.zone, bot.epoch, bot.avatar = frame.room, frame.epoch, frame.avatar
            bot.joined_at = min(bot.joined_at, now)
            for sent in bot.pending:
                if now - sent.due <= PENDING_S:
                    self._send_input(bot, sent)
        if bot.number < OBSERVERS:
            self._game.observe(bot, frame)
            if values is not None and values.near:
                recording.seen.append((bot, now, values.near))

    def _on_own(self, bot: Bot, own: list[Any]) -> None:
        """In both games, the bag follows the speed."""
        change = own[1].get("gold", 0) - (bot.own or own)[1].get("gold", 0)
        self.gold_gained += max(change, 0)
        self.gold_lost -= min(change, 0)
        bot.own = own
