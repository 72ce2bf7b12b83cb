"""Reads what is typed at the terminal while a command runs, without waiting for it."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

MAX_LINE_BYTES: Final = 4096
"""The most that a terminal passes on at once."""
BACKGROUND_POLL_INTERVAL_S: Final = 1.0
"""If another program is to read what was typed, how long to wait before looking again."""


def can_answer() -> bool:
    """Whether someone may type an answer: standard input is a terminal, and this command is not in the
    background."""
    try:
        descriptor = sys.stdin.fileno()
        if not os.isatty(descriptor):
            return False
    except (AttributeError, OSError, ValueError):  # closed, or replaced
        return False
    try:
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    except OSError:  # the terminal does not control this session, so it has no background
        return True


@contextmanager
def typed_lines(receive: Callable[[str], None]) -> Iterator[None]:
    """Pass each line that is typed meanwhile to `receive`, if `can_answer`. Called in an event loop."""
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
        if not can_answer():
            loop.remove_reader(descriptor)
            retry_timer = loop.call_later(BACKGROUND_POLL_INTERVAL_S, listen)
            return
        data = os.read(descriptor, MAX_LINE_BYTES)
        if not data:
            loop.remove_reader(descriptor)  # ^D
        for line in data.decode("utf-8", "replace").splitlines():
            receive(line.strip())

    listen()
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        if retry_timer is not None:
            retry_timer.cancel()
