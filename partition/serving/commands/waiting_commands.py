"""Lets an operator's command wait for a lent object, or for the result of the transaction that it starts.

Commands wait in memory. One that has given up is never executed later, because the operator may repeat it.
A command goes ahead of the transactions that wait for its object, and gives up after four seconds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from connserver.cluster.messages import AdminReply
from connserver.errors import (
    OUTCOME_UNKNOWN,
    TRY_AGAIN,
    ClientError,
    ClusterError,
    NotFound,
    OutcomeUnknown,
    Retryable,
    StateChanged,
)
from connserver.limits import ADMIN_FORWARD_MS
from connserver.plugin import Result
from connserver.protocol.ids import format_oid
from connserver.protocol.model import Value
from partition.group import Group
from partition.kernel.handlers.effects import Outcome
from partition.kernel.waiting.work import Repeat
from partition.messages.callers import Caller
from partition.messages.operations import Return, error_of
from partition.messages.pending_requests import PendingRequest
from partition.objects.transaction import ObjectLent

COMMAND_WAIT_S: Final = ADMIN_FORWARD_MS / 1000 - 1
"""A command gives up before the gossip process does, which could not say why."""


class StartsTransaction(Exception):
    """A method of `origin` awaits a transaction. `outcome` is not applied yet; `encode` makes the result."""

    def __init__(
        self, origin: int, caller: Caller, outcome: Outcome, encode: Callable[[Value], object]
    ) -> None:
        self.origin = origin
        self.caller = caller
        self.outcome = outcome
        self.encode = encode

    def start(self, group: Group, on_result: Callable[[Result, Return], None]) -> None:
        """Apply the outcome, and have `on_result` called when the transaction ends."""
        continuation = group.calls.wait_in_memory(self.origin, self.caller, on_result)
        with group.event():
            group.outcomes.apply(self.outcome, self.caller, PendingRequest.of_call(continuation))


def command_error(error: ClientError) -> ClusterError:
    """Return the error with which a command fails if its handler does."""
    if error.code == StateChanged.code:
        return StateChanged(error.reason)
    return NotFound(str(error)) if error.error == "not_found" else ClusterError(str(error))


class WaitingCommand:
    """One command. Its reply becomes part of the turn in which it ends."""

    def __init__(self, group: Group, number: int, execute: Callable[[], object]) -> None:
        self.is_answered = False
        self._group = group
        self._number = number
        self._execute = execute
        self._lent = 0
        """The object for which it waits, or 0 once it has run."""

    def run(self) -> None:
        """Try to execute the command."""
        if self.is_answered:
            return
        group = self._group
        self._lent = 0
        try:
            self._answer(AdminReply(self._number, self._execute(), ""))
        except ObjectLent as lent:
            self._lent = lent.oid
            group.executor.wait(lent, Repeat(self, self.run))
        except StartsTransaction as transaction:
            self._await(transaction)
        except (ClientError, ClusterError) as error:
            self._fail(error)

    def give_up(self) -> AdminReply:
        """Stop waiting, and return the reply, which depends on no commit."""
        self.is_answered = True
        if (lock := self._group.loans.locks.get(self._lent)) is not None:
            lock.retries.pop(self, None)
        error: ClusterError
        if self._lent:
            error = Retryable(
                f"object {format_oid(self._lent)} is held by a transaction, and `cs-cluster status` shows "
                f"what that waits for; nothing was changed: {TRY_AGAIN}"
            )
        else:
            error = OutcomeUnknown(
                f"the transaction is still waiting; {OUTCOME_UNKNOWN}. See `cs-cluster status`"
            )
        return AdminReply.failure(self._number, error)

    def _await(self, transaction: StartsTransaction) -> None:
        def on_result(result: Result, returned: Return) -> None:
            if (error := error_of(returned.error)) is not None:
                self._fail(error)
            else:
                self._answer(AdminReply(self._number, transaction.encode(returned.value), ""))

        transaction.start(self._group, on_result)

    def _fail(self, error: ClientError | ClusterError) -> None:
        if isinstance(error, ClientError):
            error = command_error(error)
        self._answer(AdminReply.failure(self._number, error))

    def _answer(self, reply: AdminReply) -> None:
        if not self.is_answered:
            self.is_answered = True
            self._group.turn.replies.append(reply)
