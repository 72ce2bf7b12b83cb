"""The interface through which calls and timers reach objects that can move, such as entities."""

from __future__ import annotations

from typing import Protocol

from connserver.errors import ClientError
from partition.messages.operations import CallObject, Operation, Return
from partition.messages.pending_requests import PendingRequest


class MovingObjects(Protocol):
    """Such an object keeps its ID, but is stored under another one, its *body*, while it is away."""

    def id_of(self, body: int) -> int:
        """Return the ID of the moving object that is stored as `body`, or 0 if it cannot move."""

    def is_away(self, oid: int) -> bool:
        """Whether an object that is not stored under its own ID exists elsewhere."""

    def addressed(self, call: CallObject, body: int = 0) -> Operation:
        """Return the operation that runs a call on `body`, or wherever its target has moved."""

    def send_then(self, then: CallObject, result: Return, question: PendingRequest | None) -> None:
        """Send a `then` after its object. It is passed to `Calls.resume` there."""

    def unavailable(self, body: int) -> ClientError | None:
        """Return why an object's timers cannot run where it is."""
