"""Writes the tracebacks of failed plugins to a file, each under its incident number.

A client receives only the number; an operator finds the traceback by it.
"""

from __future__ import annotations

import secrets
import traceback
from contextlib import suppress
from pathlib import Path

from connserver import system, telemetry
from connserver.limits import INCIDENTS_BYTES, TRACEBACK_CHARS
from connserver.telemetry.background_writer import BackgroundWriter
from connserver.telemetry.lines import scrub

log = telemetry.get_logger(__name__)


class IncidentFile:
    """One file per node. When it is too large it is renamed to `.log.1`, and a new one begins."""

    def __init__(self, folder: Path, node: str) -> None:
        self._path = folder / f"incidents-{node}.log"
        self._node = node
        self._writer: BackgroundWriter | None = None

    def record(self, incident: str, text: str) -> None:
        """Write the details of an incident that already has a number."""
        text = scrub(text).encode(errors="backslashreplace").decode()  # it can have lone surrogates
        what, _, details = text.strip().partition("\n")
        log.error("plugin.incident", incident=incident, what=what, traceback=details[-TRACEBACK_CHARS:])
        lines = "".join(f"  {line}\n" for line in text[-TRACEBACK_CHARS:].splitlines())
        self._writer = self._writer or BackgroundWriter(self._append)
        self._writer.write(f"incident {incident}\n{lines}\n".encode())

    def flush(self) -> None:
        """Wait until all incidents are in the file."""
        if self._writer is not None:
            self._writer.flush()

    def _append(self, text: bytes) -> None:
        try:
            if self._path.exists() and self._path.stat().st_size > INCIDENTS_BYTES:
                with suppress(PermissionError):  # Windows, while a viewer has it open; a worker cannot wait
                    self._path.replace(self._path.with_suffix(".log.1"))
            with open(self._path, "ab", opener=system.open_descriptor) as file:
                file.write(text)
        except OSError as error:
            log.error("incident.not_kept", incident=text.split(maxsplit=2)[1].decode(), error=str(error))

    def report_exception(self, what: str, failure: BaseException) -> str:
        """Write an exception under a new incident number, and return the number."""
        text = "".join(traceback.format_exception(failure))
        return self.report(f"{what}\n{text}")

    def report(self, text: str, incident: str = "") -> str:
        """Write a message under an incident number, by default a new one, and return the number."""
        incident = incident or f"{self._node}-{secrets.token_hex(4)}"
        self.record(incident, text)
        return incident
