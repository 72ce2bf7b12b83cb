"""Event loops. The package does not re-export this module, because importing asyncio is slow."""

from __future__ import annotations

import asyncio
import socket
import sys
import time
from collections.abc import Callable
from typing import Final

__all__ = ["accept_unix", "busy_clock", "connect_unix", "new_event_loop", "new_standard_loop"]


_UV_METRICS_IDLE_TIME: Final = 1

if sys.platform == "win32":
    from connserver.system.windows.event_loop import new_event_loop

    # Of asyncio's two loops for Windows, one has no `add_reader` and the other no subprocesses.
    new_standard_loop = new_event_loop

    def _libuv_busy_clock(loop: asyncio.AbstractEventLoop) -> Callable[[], float] | None:
        return None

else:

    def _libuv_busy_clock(loop: asyncio.AbstractEventLoop) -> Callable[[], float] | None:
        """libuv can count the time that it waits for events, but uvloop has no Python API for that."""
        import ctypes

        import uvloop.loop

        if not isinstance(loop, uvloop.Loop):
            return None
        try:
            libuv = ctypes.PyDLL(uvloop.loop.__file__)
            configure, idle_ns = libuv.uv_loop_configure, libuv.uv_metrics_idle_time
            capsule = uvloop.loop.libuv_get_loop_t_ptr(loop)  # type: ignore[attr-defined]
        except OSError, AttributeError:  # this build does not export them
            return None
        signature = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)
        pointer = ctypes.c_void_p(signature(("PyCapsule_GetPointer", ctypes.pythonapi))(capsule, None))
        if configure(pointer, _UV_METRICS_IDLE_TIME) != 0:
            return None
        idle_ns.restype = ctypes.c_uint64

        def busy_s() -> float:
            if loop.is_closed():  # libuv has freed its counters
                return 0.0
            return time.monotonic() - int(idle_ns(pointer)) / 1e9

        return busy_s

    def new_event_loop() -> asyncio.AbstractEventLoop:
        """Create a loop on libuv, which needs about a third of the CPU time of asyncio's own."""
        import uvloop  # here, so that commands that only open a socket start faster

        return uvloop.new_event_loop()

    def new_standard_loop() -> asyncio.AbstractEventLoop:
        """Create the loop that is quickest to import, and whose `add_reader` accepts at least sockets."""
        return asyncio.new_event_loop()


def busy_clock(loop: asyncio.AbstractEventLoop) -> Callable[[], float]:
    """Return a clock, in seconds, that stands still while the loop waits for events. Use it on its thread.

    Where libuv does not tell, it is the thread's CPU time.
    """
    return _libuv_busy_clock(loop) or time.thread_time


async def accept_unix(
    loop: asyncio.AbstractEventLoop,
    create_protocol: Callable[[], asyncio.Protocol],
    sock: socket.socket,
    backlog: int,
) -> asyncio.AbstractServer:
    """Serve a bound Unix socket. Only for systems with HAS_UNIX_SOCKETS."""
    return await loop.create_unix_server(create_protocol, sock=sock, backlog=backlog)


async def connect_unix[ProtocolT: asyncio.Protocol](
    loop: asyncio.AbstractEventLoop, create_protocol: Callable[[], ProtocolT], path: str
) -> tuple[asyncio.Transport, ProtocolT]:
    """Connect to a Unix socket. Only for systems with HAS_UNIX_SOCKETS."""
    return await loop.create_unix_connection(create_protocol, path)
