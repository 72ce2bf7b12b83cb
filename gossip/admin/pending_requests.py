"""Admin requests that were forwarded to another process and await its answer.

Invariant: each request gets exactly one answer, even if the other process crashes or hangs. The number of
pending requests is limited. An answer is accepted only from the process that was asked. No I/O; times are in
monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from connserver.cluster.admin_api.base import REPLY_MARGIN_S, Command, RunsOn
from connserver.cluster.admin_api.server import Arguments
from connserver.errors import (
    OUTCOME_UNKNOWN,
    OUTCOME_UNKNOWN_CHECK_FIRST,
    TRY_AGAIN,
    ClusterError,
    OutcomeUnknown,
    Retryable,
)
from connserver.limits import ADMIN_PENDING
from gossip.admin.object_listing import ObjectListing


class Origin(Struct, frozen=True):
    """The sender of a request, and the number that it gave the request.

    The sender is the gossip process `peer`, the local process `identity`, or, with neither, this process,
    whose `on_answer` then receives the error or "".
    """

    number: int
    identity: bytes = b""
    peer: str = ""
    on_answer: Callable[[str], None] | None = None


class AdminAnswer(Struct, frozen=True):
    """An answer to send to `origin`. `result`, `error` and `code` are as in `AdminReply`."""

    origin: Origin
    result: object
    error: str
    code: str = ""

    @classmethod
    def failure(cls, origin: Origin, error: ClusterError | ValueError) -> AdminAnswer:
        """Return the answer to a request that has failed."""
        return cls(
            origin, None, str(error), error.code if isinstance(error, ClusterError) else ClusterError.code
        )


class ToWorker(Struct, frozen=True):
    """A request to send to the worker of `group` on `node`.

    A `RunsOn.REPLICA_GOSSIP` command is executed by that node's gossip process instead.
    """

    number: int
    node: str
    group: int
    command: Command
    arguments: dict[str, object]


class PendingRequest(Struct, frozen=True):
    """A forwarded request.

    `is_replica_command` is true if a gossip process executes it. `listing` is the page that its answer
    belongs to.
    """

    origin: Origin
    node: str
    group: int
    deadline: float
    timeout_s: float
    is_replica_command: bool
    listing: ObjectListing | None

    @property
    def receiver(self) -> str:
        """The process that must answer."""
        if self.is_replica_command:
            return f"the gossip process of {self.node}"
        return f"the worker of group {self.group} on {self.node}"

    @property
    def log(self) -> str:
        """The name under which `cs-cluster logs` shows the receiver."""
        return f"g-{self.node}" if self.is_replica_command else f"w-{self.node}-{self.group}"


class PendingRequests:
    """All pending requests, by the number with which they were sent.

    The numbers start at the random `boot` of this process, because answers for its predecessor can still
    arrive.
    """

    def __init__(self, boot: int) -> None:
        self._pending: dict[int, PendingRequest] = {}
        self._number = boot

    def add(
        self,
        origin: Origin,
        node: str,
        group: int,
        command: Command,
        arguments: Arguments,
        now: float,
        *,
        listing: ObjectListing | None = None,
    ) -> ToWorker:
        """Record a request and return what to send. Raises `Retryable` if too many are pending."""
        if len(self._pending) >= ADMIN_PENDING:
            raise Retryable(f"{ADMIN_PENDING} requests to workers are pending: {TRY_AGAIN}")
        self._number += 1
        timeout_s = command.timeout_s - REPLY_MARGIN_S
        deadline = listing.deadline if listing else now + timeout_s
        is_replica_command = command.runs_on is RunsOn.REPLICA_GOSSIP
        self._pending[self._number] = PendingRequest(
            origin, node, group, deadline, timeout_s, is_replica_command, listing
        )
        return ToWorker(self._number, node, group, command, dict(arguments))

    def answered(self, number: int, node: str, group: int | None) -> PendingRequest | None:
        """Remove and return the request with this number. None if it was sent to another node or `group`."""
        request = self._pending.get(number)
        if request is None or request.node != node or (group is not None and request.group != group):
            return None
        return self._pending.pop(number)

    def failed(self, number: int, error: ClusterError) -> list[AdminAnswer]:
        """Fail a request that could not be sent or will not be answered."""
        request = self._pending.pop(number, None)
        return [AdminAnswer.failure(request.origin, error)] if request else []

    def worker_exited(self, node: str, group: int) -> list[AdminAnswer]:
        """Fail the requests of a worker that has exited."""
        numbers = [
            number
            for number, request in self._pending.items()
            if (request.node, request.group) == (node, group)
        ]
        error = OutcomeUnknown(
            f"the worker of group {group} on {node} exited before it answered; {OUTCOME_UNKNOWN_CHECK_FIRST}"
        )
        return [answer for number in numbers for answer in self.failed(number, error)]

    def tick(self, now: float) -> list[AdminAnswer]:
        """Fail the requests that have timed out."""
        answers: list[AdminAnswer] = []
        for number, request in list(self._pending.items()):
            if now >= request.deadline:
                error = OutcomeUnknown(
                    f"{request.receiver} did not answer within {request.timeout_s:g} s; {OUTCOME_UNKNOWN}. "
                    f"See `cs-cluster status` and the log of {request.log}"
                )
                answers += self.failed(number, error)
        return answers

    def check_invariants(self) -> None:
        """Assert what must hold after every event; called by the tests."""
        assert len(self._pending) <= ADMIN_PENDING
        assert all(number <= self._number for number in self._pending)
