"""The user's terminal and desktop."""

from __future__ import annotations

import io
import os
import select
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from io import TextIOWrapper
from typing import IO, Any, Final
lazy import asyncio

from connserver.system.platform import MACOS, WINDOWS

__all__ = [
    "LACKS_UTF8_MODE",
    "TERMINAL_LINE_BYTES",
    "can_read_terminal",
    "configure_output",
    "has_desktop",
    "has_terminal",
    "is_terminal",
    "quoting_advice",
    "read_hidden",
    "reading_terminal",
    "selectable_input",
]

LACKS_UTF8_MODE: Final = sys.platform == "win32" and not sys.flags.utf8_mode
"""Whether a plugin would read its files in another encoding here than in a worker."""

TERMINAL_LINE_BYTES: Final = 1024 if MACOS else 4096
"""The size of a terminal's line buffer. A longer line is silently truncated."""
BACKGROUND_POLL_INTERVAL_S: Final = 1.0
"""How often a command in the background checks whether it may read the terminal again."""


def has_desktop() -> bool:
    """Whether a browser that this process opens would be in front of the user."""
    if MACOS or WINDOWS:
        return "SSH_CONNECTION" not in os.environ
    return any(os.environ.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY"))


def is_terminal(stream: IO[Any] | None) -> bool:
    """Whether a standard stream is a terminal. On Windows, `isatty` is also true for the null device."""
    try:
        return (
            stream is not None
            and stream.isatty()
            and (sys.platform != "win32" or is_console(stream.fileno()))
        )
    except OSError, ValueError:  # closed, or replaced
        return False


def can_read_terminal() -> bool:
    """Whether standard input is a terminal, and this process is its foreground job."""
    try:
        descriptor = sys.stdin.fileno()
    except AttributeError, OSError, ValueError:  # closed, or replaced
        return False
    if sys.platform == "win32":
        return is_console(descriptor)
    try:
        return os.isatty(descriptor) and os.tcgetpgrp(descriptor) == os.getpgrp()
    except OSError:  # not this session's controlling terminal, so job control does not apply
        return True


if sys.platform == "win32":
    from connserver.system.windows.terminal import (
        has_terminal,
        is_console,
        read_hidden,
        reading_terminal,
        selectable_input,
    )
else:

    def has_terminal() -> bool:
        """Whether this process belongs to a terminal, which is open."""
        try:
            os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
        except OSError:
            return False
        return True

    @contextmanager
    def reading_terminal(loop: asyncio.AbstractEventLoop, receive: Callable[[str], None]) -> Iterator[None]:
        """Pass the lines typed on standard input to `receive` in the loop, and "" for ^D (^Z on Windows)."""
        descriptor = sys.stdin.fileno()
        retry_timer: asyncio.TimerHandle | None = None

        def listen() -> None:
            loop.add_reader(descriptor, read)

        def read() -> None:
            nonlocal retry_timer
            is_foreground = can_read_terminal()
            data = os.read(descriptor, TERMINAL_LINE_BYTES) if is_foreground else b""
            if not data:  # also after ^D, because a closed terminal reports the end of file continuously
                loop.remove_reader(descriptor)
                retry_timer = loop.call_later(BACKGROUND_POLL_INTERVAL_S, listen)
            if is_foreground:
                receive(data.decode("utf-8", "replace"))

        listen()
        try:
            yield
        finally:
            loop.remove_reader(descriptor)
            if retry_timer is not None:
                retry_timer.cancel()

    def read_hidden(prompt: Callable[[], None], gap_s: float) -> bytes:
        """Turn the echo off, call `prompt`, and read a line from standard input.

        Also reads the rest of a paste, which `getpass` would discard, until nothing arrives for `gap_s`.
        """
        import termios
        import tty

        terminal = sys.stdin.fileno()
        original, hidden = termios.tcgetattr(terminal), termios.tcgetattr(terminal)
        hidden[tty.LFLAG] &= ~termios.ECHO
        try:
            termios.tcsetattr(terminal, termios.TCSANOW, hidden)
            prompt()
            data = os.read(terminal, TERMINAL_LINE_BYTES)
            tty.setcbreak(terminal, termios.TCSANOW)  # the last line of a paste may have no line break
            while select.select([terminal], [], [], gap_s)[0] and (
                more := os.read(terminal, TERMINAL_LINE_BYTES)
            ):
                data += more
        finally:
            termios.tcsetattr(terminal, termios.TCSADRAIN, original)
        return data

    def selectable_input() -> io.RawIOBase:
        """Standard input as an unbuffered stream that `select` accepts."""
        return io.FileIO(sys.stdin.fileno(), closefd=False)


def configure_output() -> None:
    """Escape characters that a terminal lacks. Windows would write its ANSI code page to pipes and files."""
    needs_utf8 = sys.platform == "win32" and "PYTHONIOENCODING" not in os.environ
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8" if needs_utf8 else None, errors="backslashreplace")


def quoting_advice(arguments: Sequence[str]) -> str:
    """What to tell a user whose shell has left single quotes in these arguments, else ""."""
    has_quotes = any(word[:1] == "'" for word in arguments) and any(word[-1:] == "'" for word in arguments)
    if has_quotes and sys.platform == "win32":
        return 'cmd.exe does not understand single quotes; write "..." instead, with "" for each " inside'
    return ""
