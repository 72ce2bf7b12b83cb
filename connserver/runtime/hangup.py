"""Handles SIGHUP, which means either that the terminal was closed or that files should be reloaded.

Only a closed terminal stops a process; programs such as certbot and logrotate send the signal to request a
reload. Until a process has created its `Hangup`, it must block the signal with `hold`, since the default
action is to terminate.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

DETACH_DELAY_S: Final = 0.1
"""Delay after SIGHUP until the kernel has certainly detached this process from a closed terminal."""
POLL_INTERVAL_S: Final = 2.0
"""Interval at which the terminal is checked. A SIGHUP that arrives more than this long after the terminal was
found closed is a reload request.
"""

_HANGUP: Final = {signal.SIGHUP}


def has_terminal() -> bool:
    """Whether this process belongs to a terminal, which is open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


def ends_with_terminal() -> bool:
    """Whether this process must end with its terminal: it has one, and was not started by `nohup`."""
    return signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and has_terminal()


def hold() -> None:
    """Block SIGHUP until a `Hangup` is created. The signal mask is inherited across fork and exec."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _HANGUP)


@contextmanager
def held() -> Iterator[None]:
    """Block SIGHUP temporarily, so that programs started in this context inherit the mask."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _HANGUP)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


class Hangup:
    """Handles SIGHUP on an event loop: calls `on_closed` if the terminal was closed, else `read_again`.

    With `on_closed` None, or started by `nohup`, a closed terminal is ignored.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        read_again: Callable[[], None],
        on_closed: Callable[[], None] | None = None,
    ) -> None:
        self._loop = loop
        self._read_again = read_again
        self._on_closed = on_closed if on_closed is not None and ends_with_terminal() else None
        self._previous_handler = signal.getsignal(signal.SIGHUP)
        self._closed_at = inf
        self._timer: asyncio.TimerHandle | None = None
        if self._on_closed is not None:
            self._poll_terminal()
        loop.add_signal_handler(signal.SIGHUP, loop.call_later, DETACH_DELAY_S, self._on_signal)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _HANGUP)

    def close(self) -> None:
        """Block SIGHUP again, before this process exits or calls exec."""
        hold()
        self._loop.remove_signal_handler(signal.SIGHUP)
        signal.signal(signal.SIGHUP, self._previous_handler)
        if self._timer is not None:
            self._timer.cancel()

    def _poll_terminal(self) -> None:
        if has_terminal():
            self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll_terminal)
        else:
            self._closed_at = self._loop.time()

    def _on_signal(self) -> None:
        was_open = self._loop.time() - self._closed_at < POLL_INTERVAL_S
        if self._on_closed is not None and was_open and not has_terminal():
            self._on_closed()
        else:
            self._read_again()
