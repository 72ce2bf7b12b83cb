"""The console's background jobs. A job continues if its operator closes the page."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from threading import Lock, Thread
from typing import Any, Final, Literal

from connserver import telemetry
from connserver.admin.roles import Operator
from connserver.errors import ClusterError, ConnServerError
from connserver.telemetry.lines import timestamp

RETENTION_S: Final = 600.0
"""How long a finished job is still shown."""
MAX_LINES: Final = 100

log = telemetry.get_logger(__name__)


class Job:
    """A long operation. It reports steps with `say`, and the page polls `progress` while it runs."""

    def __init__(self, number: int, operation: str, operator: Operator) -> None:
        self.number = number
        self.operation = operation
        self.progress: Callable[[], dict[str, Any]] = dict
        self.ended_at: float | None = None
        self._operator = operator
        self._since = time.time()
        self._lines: deque[str] = deque(maxlen=MAX_LINES)
        self._result: Any = None
        self._error = ""

    def say(self, line: str) -> None:
        """Show a step."""
        self._lines.append(line)

    def show(self, text: str) -> None:
        """Report how far the current step is, replacing the previous report."""
        self.progress = lambda: {"text": text}

    def run(self, work: Callable[[Job], Any]) -> None:
        """Do the work."""
        try:
            self._result = work(self)
        except ConnServerError as error:
            self._error = str(error)
        except Exception as error:
            log.error("console.job_failed", operation=self.operation, **telemetry.describe(error))
            self._error = f"{type(error).__name__}: {error}; see `cs-cluster logs --process console`"
        self.ended_at = time.monotonic()

    def _state(self) -> Literal["running", "failed", "done"]:
        if self.ended_at is None:
            return "running"
        return "failed" if self._error else "done"

    def document(self) -> dict[str, Any]:
        """Describe the job for the page."""
        return {
            "id": self.number,
            "operation": self.operation,
            "operator": self._operator.name,
            "state": self._state(),
            "since": timestamp(self._since),
            "lines": list(self._lines),
            "progress": self.progress(),
            "result": self._result,
            "error": self._error,
        }


class Jobs:
    """The running jobs, and those that finished within RETENTION_S."""

    def __init__(self) -> None:
        self._jobs: list[Job] = []
        self._count = 0
        self._lock = Lock()

    def start(self, operation: str, operator: Operator, work: Callable[[Job], Any]) -> dict[str, int]:
        """Start a job and return its number. Raises ClusterError if the same operation is already running."""
        with self._lock:
            if any(job.operation == operation and job.ended_at is None for job in self._jobs):
                raise ClusterError(f"another {operation} is already running; wait for it to finish")
            self._count += 1
            job = Job(self._count, operation, operator)
            self._jobs.append(job)
        Thread(target=job.run, args=(work,), name=operation, daemon=True).start()
        return {"job": job.number}

    def documents(self) -> list[dict[str, Any]]:
        """Describe all jobs for the page."""
        with self._lock:
            cutoff = time.monotonic() - RETENTION_S
            self._jobs = [job for job in self._jobs if job.ended_at is None or job.ended_at > cutoff]
            return [job.document() for job in self._jobs]
