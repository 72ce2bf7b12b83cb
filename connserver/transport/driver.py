"""Runs ZeroMQ sockets on an asyncio loop, and coalesces flushes at the end of a turn.

A ZeroMQ socket's file descriptor is edge-triggered. The socket must be drained on every event and checked
after every send, or a message can go unnoticed.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import time
from collections.abc import Callable
from pathlib import Path

import zmq

from connserver import telemetry
from connserver.limits import FLUSH_DELAY_MS
from connserver.system.event_loop import new_event_loop
from connserver.transport import loopback, sockets
from connserver.transport.security import Keyring
from connserver.transport.sockets import Context, SendResult, Socket

MAX_DRAIN_MESSAGES = 256
MAX_DRAIN_S = 0.02
"""Other sockets get a turn after one has been read for this long, or for MAX_DRAIN_MESSAGES."""

BURST_GAP_S = 0.00006
"""Marks at most this far apart belong to one burst; reading one message takes as long."""

BATCHING_BURSTS = 3.0
"""If at least this many bursts arrive within one delay, it is worth waiting for more: the timer then costs
less than the separate flushes. Lower where a flush is expensive for others."""

WINDOW_DELAYS = 8
"""Length of the window over which bursts are counted, as a multiple of the flush delay."""

REFRESH_INTERVAL_S = 2.0
"""Interval at which a process checks whether the cluster's secret or a host's address has changed."""

_EVENTS, _POLLIN = zmq.EVENTS, int(zmq.POLLIN)

log = telemetry.get_logger(__name__)


def create_process_loop() -> asyncio.AbstractEventLoop:
    """Create the event loop of a gateway, worker or gossip process. Call it once, before creating any state.

    Full garbage collections are slow with many objects, so this also makes them rare and freezes the objects
    that already exist.
    """
    loop = new_event_loop()
    asyncio.set_event_loop(loop)
    telemetry.watch_loop(loop)
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)
    return loop


def open_context(loop: asyncio.AbstractEventLoop, secret_file: Path | None) -> Context:
    """Create the ZeroMQ context of a process that connects to other machines.

    Connections are encrypted with the cluster secret in `secret_file`, unless it is None. They adapt to
    changes of the secret and of host addresses. Raises ConfigError if the file is unusable.
    """
    keyring = Keyring(secret_file) if secret_file is not None else None
    context = sockets.context(keyring)
    reported = ""
    timer: asyncio.TimerHandle | None = None

    def refresh() -> None:
        nonlocal reported, timer
        if timer is not None:
            timer.cancel()
        if context.closed:
            return
        context.links.update()
        if keyring is not None and keyring.problem != reported:
            reported = keyring.problem
            if reported:
                log.warning("secret.unusable", reason=reported, used="the last one that could be read")
        timer = loop.call_later(REFRESH_INTERVAL_S, refresh)

    def on_lookup_done() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(refresh)

    context.links.on_lookup_done = (
        on_lookup_done  # starts the timer, which is not needed without host names or a secret
    )
    if keyring is not None:
        timer = loop.call_later(REFRESH_INTERVAL_S, refresh)
    return context


class Port:
    """A ZeroMQ socket on the event loop.

    Calls `on_message(frames)` for each message, and `on_chunk(frames)` while a large one is arriving.
    """

    __slots__ = ("_closed", "_descriptor", "_drain_due", "_is_paused", "_loop", "_on_message", "socket")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        socket: Socket,
        on_message: Callable[[list[bytes]], None],
        on_chunk: Callable[[list[bytes]], None] | None = None,
    ) -> None:
        self.socket = socket
        if on_chunk is not None:
            socket.on_chunk = on_chunk
        self._loop = loop
        self._on_message = on_message
        self._drain_due = False
        """Whether `_drain` is scheduled or running."""
        self._closed = self._is_paused = False
        self._descriptor = int(socket.getsockopt(zmq.FD))
        loop.add_reader(self._descriptor, self._drain)
        self._drain_soon()
        self._follow_peer()

    def send(self, frames: list[bytes]) -> SendResult:
        """Send without blocking. Sending may clear the event of a received message, so the socket is checked
        afterwards."""
        if self._closed:
            return SendResult.UNREACHABLE
        outcome = sockets.send(self.socket, frames)
        if not self._drain_due and self._is_readable():
            self._drain_soon()
        return outcome

    def set_reading(self, reading: bool) -> None:
        """Pause or resume reading. While paused, messages queue in the socket and then at the sender."""
        is_unchanged = self._is_paused is not reading
        if self._closed or is_unchanged:
            return
        self._is_paused = not reading
        if reading:
            self._loop.add_reader(self._descriptor, self._drain)
            self._drain_soon()
        else:
            self._loop.remove_reader(self._descriptor)

    def close(self) -> None:
        """Close the socket. Idempotent."""
        if not self._closed:
            self._closed = self._is_paused = True
            self._loop.remove_reader(self._descriptor)
            self.socket.close()

    def _follow_peer(self) -> None:
        if self.socket.loopback_link is not None and not self.socket.closed:
            self._loop.call_later(loopback.ADDRESS_POLL_S, self._follow_peer)
            self.socket.loopback_link.update(self.socket)
            if self._is_readable():  # like a send, the update may clear the event of a received message
                self._drain_soon()

    def _is_readable(self) -> bool:
        # checking first takes a quarter of the time of the exception that an empty socket raises
        return bool(int(self.socket.get(_EVENTS)) & _POLLIN)

    def _drain_soon(self) -> None:
        if not self._drain_due and not self._is_paused:
            self._drain_due = True
            self._loop.call_soon(self._drain)

    def _drain(self) -> None:
        self._drain_due = True  # sends from the callbacks need not schedule another drain
        is_drained = False
        deadline = time.monotonic() + MAX_DRAIN_S
        try:
            for _ in range(MAX_DRAIN_MESSAGES):
                # there is nearly always a message now, so the first one is read without a check
                frames = None if self._is_paused else sockets.receive(self.socket)
                if frames is None:
                    is_drained = True
                    return
                self._on_message(frames)
                if self._is_paused or not self._is_readable():
                    is_drained = True
                    return
                if time.monotonic() >= deadline:
                    return
        finally:
            self._drain_due = False
            if not is_drained:
                self._drain_soon()


class Flush:
    """Coalesces calls of `mark` into one call of `action`.

    The action runs as soon as a turn of the loop adds no more marks, and at most `delay_ms` after the first.
    Under load, when marks arrive in at least BATCHING_BURSTS bursts per delay, it runs only once per
    `delay_ms`.
    """

    __slots__ = (
        "_action",
        "_bursts",
        "_clock",
        "_delay_s",
        "_flush_by",
        "_is_batching",
        "_last_flush",
        "_last_mark",
        "_loop",
        "_marked",
        "_marked_since_check",
        "_window_start",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        action: Callable[[], None],
        delay_ms: float = FLUSH_DELAY_MS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._loop = loop
        self._action = action
        self._delay_s = delay_ms / 1000
        self._clock = clock  # uvloop's clock does not advance within a turn, and counts milliseconds
        self._last_flush = self._window_start = self._last_mark = self._flush_by = clock()
        self._bursts = 0
        """The bursts of marks since `_window_start`, which decide `_is_batching` for the next window."""
        self._is_batching = False
        self._marked = False
        """Whether a flush is scheduled."""
        self._marked_since_check = False

    def mark(self) -> None:
        """Schedule a flush."""
        now = self._clock()
        if now - self._last_mark > BURST_GAP_S:
            self._bursts += 1
        self._last_mark = now
        self._marked_since_check = True
        if self._marked:
            return
        self._marked = True
        self._flush_by = now + self._delay_s
        if self._is_batching and self._last_flush + self._delay_s > now:
            self._loop.call_later(self._last_flush + self._delay_s - now, self._run)
        else:
            self._loop.call_soon(self._check)

    def _check(self) -> None:
        """Flush, unless there were new marks since the last check."""
        if self._marked_since_check and self._clock() < self._flush_by:
            self._marked_since_check = False
            self._loop.call_soon(self._check)
        else:
            self._run()

    def _run(self) -> None:
        self._marked = False
        self._last_flush = now = self._clock()
        elapsed = now - self._window_start
        if elapsed >= WINDOW_DELAYS * self._delay_s:
            self._is_batching = self._bursts * self._delay_s >= BATCHING_BURSTS * elapsed
            self._bursts, self._window_start = 0, now
        self._action()
