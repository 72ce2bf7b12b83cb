"""Finds the line of a log file that best explains why its process has ended."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

LAST_LINE_CHARS: Final = 500
"""The maximum length of the log line that an exit reason quotes."""
LAST_BYTES: Final = 1 << 14
"""How much of the end of a log is searched for its last line."""
_HEAD = re.compile(r"time=\S+ level=\S+ node=\S+ process=\S+ ")
_C_STACK = (
    "Current thread's C stack trace",
    "Binary file ",
    "<truncated ",
    "<cannot get C ",
    "<unknown> at ",
)
"""How the lines of the C stack begin, which faulthandler also dumps since Python 3.14."""


def last_log_line(log: Path) -> str:
    """The last line of a log file, shortened; after a dump of threads, the innermost call instead."""
    try:
        with log.open("rb") as stream:
            stream.seek(0, os.SEEK_END)
            stream.seek(max(0, stream.tell() - LAST_BYTES))
            text = stream.read().decode("utf-8", "replace")
    except OSError:
        return ""
    lines = [line.strip() for line in text.split("\n") if line.strip()]
    line = _innermost_call(lines) or _HEAD.sub("", lines[-1] if lines else "")
    return line if len(line) <= LAST_LINE_CHARS else line[:LAST_LINE_CHARS] + "…"


def _innermost_call(lines: list[str]) -> str:
    """Return the innermost frame if the log ends with a faulthandler dump, else ""."""
    lines = [line for line in lines if not line.startswith(_C_STACK)]
    if not lines or not lines[-1].startswith(('File "', "Extension modules: ")):
        return ""
    heads = [at for at, line in enumerate(lines[:-1]) if line.endswith("(most recent call first):")]
    current = [at for at in heads if lines[at].startswith("Current thread")]
    # The frame of a native function has no line; see `partition.native.table`.
    return lines[(current or heads)[-1] + 1].replace(", line 0 in ", " in ") if heads else ""
