"""Input from a Windows console. It is read as UTF-16, so the console's code page does not matter."""

from __future__ import annotations

import ctypes
import io
import msvcrt
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from ctypes.wintypes import DWORD, HANDLE
from functools import partial
from typing import Final
lazy import asyncio

from connserver.system.windows.processes import call_in_loop, checked, kernel32

assert sys.platform == "win32"

_PROCESSED_INPUT: Final = 0x1
_LINE_INPUT: Final = 0x2
_ECHO_INPUT: Final = 0x4
_LINE_CHARS: Final = 8192
_END_OF_FILE: Final = ("\x04", "\x1a")  # ^D and ^Z


def _handle(descriptor: int) -> HANDLE:
    return HANDLE(msvcrt.get_osfhandle(descriptor))


def is_console(descriptor: int) -> bool:
    """Whether a descriptor belongs to a console."""
    return bool(kernel32.GetConsoleMode(_handle(descriptor), ctypes.byref(DWORD())))


def has_terminal() -> bool:
    """Whether this process has a console with a window."""
    return bool(kernel32.GetConsoleWindow())


def _read(console: HANDLE) -> bytes:
    """Wait for input. Returns nothing if ^C or ^Break interrupts the wait."""
    buffer, count = ctypes.create_string_buffer(2 * _LINE_CHARS), DWORD()
    checked(kernel32.ReadConsoleW(console, buffer, _LINE_CHARS, ctypes.byref(count), None))
    return buffer.raw[: 2 * count.value]


@contextmanager
def reading_terminal(loop: asyncio.AbstractEventLoop, receive: Callable[[str], None]) -> Iterator[None]:
    """Read lines in a thread. It avoids `sys.stdin`, whose lock it would hold when the interpreter exits."""
    console, is_active = _handle(sys.stdin.fileno()), True

    def deliver(text: str) -> None:
        if is_active:
            receive("" if text.startswith(_END_OF_FILE) else text)

    def read_lines() -> None:
        with suppress(OSError):  # cancelled, or the console was closed
            while is_active:
                if data := _read(console):
                    call_in_loop(loop, partial(deliver, data.decode("utf-16-le", "replace")))

    threading.Thread(target=read_lines, name="terminal", daemon=True).start()
    try:
        yield
    finally:
        is_active = False
        kernel32.CancelIoEx(console, None)


def read_hidden(prompt: Callable[[], None], gap_s: float) -> bytes:
    """Read a line and the rest of a paste without echo, as UTF-8 with Unix line ends."""
    console, original = _handle(sys.stdin.fileno()), DWORD()
    checked(kernel32.GetConsoleMode(console, ctypes.byref(original)))
    hidden = original.value & ~_ECHO_INPUT | _PROCESSED_INPUT
    try:
        checked(kernel32.SetConsoleMode(console, hidden | _LINE_INPUT))
        prompt()
        data = _read(console)
        kernel32.SetConsoleMode(console, hidden & ~_LINE_INPUT)  # the last line may have no line break
        time.sleep(gap_s)  # raises the KeyboardInterrupt of a ^C
        while msvcrt.kbhit():  # waiting for the handle would also report the release of a key
            data += _read(console)
            if not msvcrt.kbhit():
                time.sleep(gap_s)
    finally:
        kernel32.SetConsoleMode(console, original)
    return data.decode("utf-16-le", "replace").replace("\r\n", "\n").replace("\r", "\n").encode()


def selectable_input() -> io.RawIOBase:
    """Copy standard input to a socket in a thread. ^C, ^D and ^Z end it, as nothing else wakes `select`."""
    descriptor, (reader, writer) = sys.stdin.fileno(), socket.socketpair()

    def read() -> bytes:
        if not is_console(descriptor):
            return os.read(descriptor, _LINE_CHARS)
        text = _read(_handle(descriptor)).decode("utf-16-le", "replace")
        return b"" if text.startswith(_END_OF_FILE) else text.encode()

    def copy() -> None:
        with writer, suppress(OSError):
            while data := read():
                writer.sendall(data)

    threading.Thread(target=copy, name="input", daemon=True).start()
    with reader:  # the stream keeps it open
        return reader.makefile("rb", buffering=0)
