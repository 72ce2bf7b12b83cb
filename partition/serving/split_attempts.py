"""A primary's attempts at a split: what each one waits for, and the answer if it times out."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from connserver.cluster.messages import AdminReply
from connserver.errors import TRY_AGAIN, Retryable
from partition.group import Group
from partition.serving.commit_queue import CommitQueue
from partition.serving.gateway_outputs import GatewayOutputs
from partition.serving.pending_split import BACKLOG_TIMEOUT_S, PendingSplit
from partition.serving.slice_queue import SliceQueue


class SplitAttempts:
    """The attempts under one grant. While one is `pending`, the primary must accept no input.

    `ask()` requests the missing confirmations, and `reply` answers the operator.
    """

    def __init__(
        self,
        loop: Any,
        group: Group,
        queue: CommitQueue,
        slices: SliceQueue,
        gateways: GatewayOutputs,
        *,
        ask: Callable[[], None],
        reply: Callable[[AdminReply], None],
    ) -> None:
        self.pending: PendingSplit | None = None
        self._loop = loop
        self._group = group
        self._queue = queue
        self._slices = slices
        self._gateways = gateways
        self._ask = ask
        self._reply = reply
        self._count = 0

    def begin(self, number: int, split: Callable[[], None]) -> None:
        """Call `split` as soon as nothing is in flight, or else fail the admin request `number`."""
        self._count += 1
        self.pending = PendingSplit(
            self._loop,
            attempt=self._count,
            is_ready=self._is_quiet,
            is_executing=lambda: bool(self._slices),
            backlog=partial(self._group.outbox.backlog, self._group.group, BACKLOG_TIMEOUT_S),
            ask=self._ask,
            split=partial(self._succeed, split),
            give_up=partial(self._give_up, number),
        )

    def cancel(self) -> None:
        """Fail the pending attempt, if any, because a handoff takes precedence."""
        if self.pending is not None:
            self.pending.cancel()

    def stop(self) -> None:
        """Stop waiting, without an answer: the grant has ended."""
        if self.pending is not None:
            self.pending.stop()

    def _is_quiet(self) -> bool:
        """Whether nothing is being executed, committed or sent."""
        if self._slices or not self._queue.is_empty:
            return False
        return self._group.outbox.all_confirmed and self._gateways.have_everything

    def _succeed(self, split: Callable[[], None]) -> None:
        self.pending = None
        split()

    def _give_up(self, number: int) -> None:
        self.pending = None
        peer = "a gateway" if self._group.outbox.all_confirmed else "another group"
        why = f"{peer} did not acknowledge the messages of group {self._group.group} in time; {TRY_AGAIN}"
        self._reply(AdminReply.failure(number, Retryable(why)))
