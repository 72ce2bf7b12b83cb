"""The interface through which a crash or hang is attributed to a handler, and to the cause of its run.

`partition.serving.quarantine` implements it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from connserver.errors import ClientError
from partition.kernel.handlers.methods import BackgroundFunction, Method
from partition.messages.callers import Caller

JobNote = Callable[[], AbstractContextManager[None]]
"""Notes that a background job is running, in the job's thread."""


class HangGuard:
    """The default implementation, which allows everything and records nothing."""

    def enter_callback(self, method: Method, caller: Caller, me: int, partition: int) -> ClientError | None:
        """Note that a callback begins on `me` (0 for no object), or return the error if it is quarantined."""
        return None

    def leave_callback(self) -> None:
        """The callback has ended."""

    def admit_job(self, function: BackgroundFunction, caller: Caller, address: str) -> JobNote:
        """Return the note for a background job; ClientError if it is quarantined for this caller."""
        return nullcontext
