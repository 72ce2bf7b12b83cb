"""Reads lines from the terminal while a command runs, without blocking it."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

MAX_LINE_BYTES: Final = 4096
"""The size of a terminal's line buffer."""
BACKGROUND_POLL_INTERVAL_S: Final = 1.0
"""How often a command in the background checks whether it may read the terminal again."""


def can_answer() -> bool:
    """Whether the user can type an answer: standard input is a terminal, and this is the foreground job."""
    try:
        descriptor = sys.stdin.fileno()
        if not os.isatty(descriptor):
            return False
    except (AttributeError, OSError, ValueError):  # closed, or replaced
        return False
    try:
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    except OSError:  # not this session's controlling terminal, so job control does not apply
        return True


@contextmanager
def typed_lines(receive: Callable[[str], None]) -> Iterator[None]:
    """Pass each line typed during the block to `receive`, if `can_answer`. Needs a running event loop.

    ^D is passed as the line "quit".
    """
    loop = asyncio.get_running_loop()
    if not can_answer():
        yield
        return
    descriptor = sys.stdin.fileno()
    retry_timer: asyncio.TimerHandle | None = None

    def listen() -> None:
        loop.add_reader(descriptor, read)

    def read() -> None:
        nonlocal retry_timer
        is_foreground = can_answer()
        data = os.read(descriptor, MAX_LINE_BYTES) if is_foreground else b""
        if not data:  # also after ^D, because a closed terminal reports the end of file continuously
            loop.remove_reader(descriptor)
            retry_timer = loop.call_later(BACKGROUND_POLL_INTERVAL_S, listen)
            if is_foreground:
                receive("quit")
        for line in data.decode("utf-8", "replace").splitlines():
            receive(line.strip())

    listen()
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        if retry_timer is not None:
            retry_timer.cancel()
