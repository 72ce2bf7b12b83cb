"""Structured logging: `logs` has the loggers, `lines` formats a line, and `attribution` adds the running
plugin.

Invariant: client input cannot forge a log line or fill the disk, and secrets are never logged. Metrics are in
`connserver.runtime.metrics`.
"""

from __future__ import annotations

from connserver.telemetry.attribution import attribute
from connserver.telemetry.logs import (
    Logger,
    RateLimited,
    configure,
    describe,
    flush,
    get_logger,
    stderr_writer,
    watch_loop,
)

__all__ = [
    "Logger",
    "RateLimited",
    "attribute",
    "configure",
    "describe",
    "flush",
    "get_logger",
    "stderr_writer",
    "watch_loop",
]
