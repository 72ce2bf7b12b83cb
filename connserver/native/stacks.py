"""Tells a worker in which native functions its predecessor has crashed.

A worker lists its libraries in a file, to which stack.c appends the stack's addresses at a crash. The next
worker looks them up, because a crashing process can do little safely, and would delay the failover.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from connserver import system
from connserver.cluster.activity_page import map_native_slots

LOOKUP_TIMEOUT_S: Final = 2.0
MAX_LINES: Final = 16
MAX_NAME_CHARS: Final = 120

_LIBRARY: Final = re.compile(r"^library (\S+) (.+)$", re.MULTILINE)
_FRAME: Final = re.compile(r"^(\S+)\(\+0x([0-9a-f]+)\)", re.MULTILINE)
_TEMPLATES: Final = re.compile(r"/include/c\+\+/|/connserver\w*\.hpp:")
"""The headers whose frames would crowd out those of the game."""

_path: Path | None = None
_activity_page = Path()
_descriptor: int | None = None
_slots: object = None
"""Keeps the memory mapped that stack.c uses."""


def take_over(path: Path, activity_page: Path) -> list[str]:
    """Use this file from now on, and return the plugins' frames that it holds, the innermost first."""
    global _path, _activity_page
    _activity_page = activity_page
    _path = path
    try:
        text = os.fsdecode(path.read_bytes())
        path.unlink()
    except OSError:
        return []
    libraries = dict(_LIBRARY.findall(text))
    frames = [
        (libraries[copy], int(offset, 16)) for copy, offset in _FRAME.findall(text) if copy in libraries
    ]
    lines = []
    for library, adjacent in groupby(frames, key=lambda frame: frame[0]):
        lines += _look_up(library, [hex(offset) for _, offset in adjacent])
    return lines[:MAX_LINES]


def register(host: Any, copy: bytes, library: Path) -> None:
    """Include a library, which was loaded from `copy`, in the stack of a crash."""
    import ctypes

    global _descriptor, _slots
    if _path is None or not hasattr(host, "connserver_record_stack"):
        return
    with suppress(OSError):  # a full disk must not keep a plugin from loading
        if _descriptor is None:
            _slots = ctypes.pointer(ctypes.c_char.from_buffer(map_native_slots(_activity_page)))
            _descriptor = system.open_descriptor(_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
            host.connserver_record_stack(_descriptor, _slots)
        os.write(_descriptor, b"library %b %b\n" % (copy, os.fsencode(library)))


def _look_up(library: str, offsets: list[str]) -> list[str]:
    """Return the function and source line at each offset, or only the offsets without `addr2line`."""
    import subprocess

    command = ["addr2line", "--functions", "--inlines", "--demangle", "--exe", library, *offsets]
    try:
        output = subprocess.run(command, capture_output=True, check=True, timeout=LOOKUP_TIMEOUT_S).stdout
    except OSError, subprocess.SubprocessError:
        return [f"{library}+{offset}" for offset in offsets]
    lines = output.decode(errors="replace").splitlines()
    return [
        f"{function[:MAX_NAME_CHARS]} at {Path(place).name}"
        for function, place in zip(lines[::2], lines[1::2], strict=False)
        if not _TEMPLATES.search(place)
    ]
