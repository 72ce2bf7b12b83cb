"""The audit log: what operators have done with the command line and the console.

It is a file beside the process logs, and is written at every log level. `cs-cluster logs --process operators`
and the console show it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from connserver.runtime.log_files import LogFile, parse
from connserver.telemetry.lines import json_line, prepare, timestamp
from connserver.util.files import open_appending

EVENT: Final = "operator.did"
SHOWN: Final = ("time", "operator", "role", "operation", "arguments", "error")


class OperatorLog:
    """The audit log in `file`. Its lines carry the name of `node`."""

    def __init__(self, file: Path, node: str) -> None:
        self._file = file
        self._node = node

    def add(self, operator: str, role: str, operation: str, arguments: Mapping[str, Any], error: str) -> None:
        """Record an operation; `error` is "" if it succeeded.

        Only the keys of a map are recorded, because the fields of an object may hold personal data.
        """
        logged = {name: [*value] if isinstance(value, dict) else value for name, value in arguments.items()}
        now = timestamp(time.time())
        process = self._file.stem
        head = {"time": now, "level": "info", "node": self._node, "process": process, "event": EVENT}
        who = {"operator": operator, "role": role}
        fields = prepare({**who, "operation": operation, "arguments": logged, "error": error})
        with open_appending(self._file) as stream:
            stream.write(json_line(head, fields).encode() + b"\n")

    def newest(self, limit: int) -> list[dict[str, Any]]:
        """Return the last entries, newest first."""
        if not self._file.exists():
            return []
        rows = (parse(line.text) for line in reversed(LogFile(self._file).last(limit)))
        return [{name: row.get(name) for name in SHOWN} for row in rows]
