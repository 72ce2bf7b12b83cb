"""Drops a resent request whose reply is already on its way to the gateway.

A gateway resends its unanswered requests on a new stream while replies to them travel the other way: those in
the log, those that await a commit, and those of requests that were in progress. It delivers the first reply
that arrives. If the request changed nothing, no cache need hold that reply, so the resent copy would run, and
could take effect after its client was told that it failed.

Replies are tracked only at the start of a stream, so that later requests cost nothing. No I/O.
"""

from __future__ import annotations

from connserver.cluster.messages import OutputBatch, OutputKind, RequestKind
from connserver.protocol.model import unpack_trusted
from partition.kernel.turn import TurnBuilder

RequestRow = tuple[int, int, int, int, bytes]
"""One item of `Requests`: (gateway boot, connection, kind, sequence, body)."""

_REPLY = int(OutputKind.REPLY)
_LOGINS = (int(RequestKind.LOGIN), int(RequestKind.RESUME))


class ResentRequests:
    """The replies that the new stream of gateway `boot` carries or will carry, including those in `turn`."""

    def __init__(self, boot: int, turn: TurnBuilder) -> None:
        self.is_complete = False
        """Whether everything that the gateway resends has arrived."""
        self._boot = boot
        self._turn = turn
        self._replies: dict[tuple[int, int], bytes] = {}
        """By connection and sequence."""
        self._last_batch: OutputBatch | None = None
        self._last_length = 0

    def add_replies(self, batch: OutputBatch) -> None:
        """Record the replies in a batch. The current turn's batch is passed again as it grows."""
        first_new = self._last_length if batch is self._last_batch else 0
        for index in range(first_new, len(batch.kinds)):
            if batch.kinds[index] == _REPLY:
                self._replies[batch.targets[index][0], batch.answers[index]] = batch.bodies[index]
        self._last_batch = batch
        self._last_length = len(batch.kinds)

    def is_answered(self, row: RequestRow) -> bool:
        """Whether to drop a request. Ask just before it runs, because an earlier one can answer it."""
        if (batch := self._turn.outputs_for(self._boot)) is not None:
            self.add_replies(batch)
        _, connection, kind, sequence, _ = row
        reply = self._replies.get((connection, sequence))
        if reply is None:
            return False
        if kind not in _LOGINS:
            return True
        # A successful login runs again: its session recognizes it, and it replaces its connection's rebind.
        return bool(unpack_trusted(reply).get("status"))
