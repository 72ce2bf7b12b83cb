"""Limits how much one sender can make a group store as answers to HTTP requests.

A budget is a leaky bucket of bytes that drains in the time for which the answers are kept. A request is
admitted before it runs and charged when it has its answer, so an accepted request is never refused later and
no answer is dropped early. Retries of accepted requests do not come here.
"""

from __future__ import annotations

from math import ceil
from typing import Final, NamedTuple

from connserver.errors import ClientError
from connserver.protocol.ids import partition_of
from connserver.runtime.rate_limits import Buckets
from connserver.util.addresses import is_limited
from partition.features.dispatcher import Dispatcher
from partition.features.http.answers import HttpAnswers, slot_of_request
from partition.features.ledger.entries import Slot, slot_of
from partition.messages.callers import Caller
from partition.messages.pending_requests import PendingRequest

USER_BYTES: Final = 4 << 20
ADDRESS_BYTES: Final = 64 << 20
"""For all senders without a role at one address, because new guests are free."""
ROLE_BYTES: Final = 512 << 20
"""For a user with a role, such as a backend: more than a million small answers."""
OVERHEAD_BYTES: Final = 256
"""Memory for an answer besides its stored form. It makes a budget limit the number of answers too."""
UNSAVED_SHARE: Final = 1 / 16
"""A user's bucket is saved only above this level, so ordinary use adds nothing to the log."""
CODE: Final = "stored_responses"


class Budget(NamedTuple):
    """One bucket. `saved_at`: where its level is stored; None for addresses, which never reach a disk."""

    key: tuple[int | str, int]
    size: int
    saved_at: Slot | None = None


class HttpBudgets:
    """The budgets of the users and addresses that send requests to a group."""

    def __init__(self, answers: HttpAnswers, dispatcher: Dispatcher) -> None:
        self._answers = answers
        self._dispatcher = dispatcher
        self._buckets = Buckets[tuple[int | str, int]]()
        self._admitted: dict[Slot, list[Budget]] = {}

    def admit(self, request: PendingRequest, caller: Caller, address: str, now: float) -> None:
        """ClientError if the sender of a new request has used up a budget, or the worker lacks memory."""
        budgets = _budgets(caller, address, request.kept_s)
        for budget in budgets:
            excess_s = self._level(budget, request.kept_s, now) - request.kept_s
            if excess_s > 0:
                sender = "user" if budget.saved_at else "address"
                reason = f"too many responses are stored for this {sender}; try again later"
                raise ClientError("rate_limited", reason, code=CODE, retry_after_ms=ceil(excess_s * 1000))
        memory = self._dispatcher.memory
        if memory is not None and request.has_key:  # without a key, only a call that changes data is stored
            memory.require_room(self._dispatcher.store.size, "the response to this Idempotency-Key")
        self._admitted[slot_of_request(request)] = budgets

    def cancel(self, request: PendingRequest) -> None:
        """Forget a request that was refused before it ran."""
        self._admitted.pop(slot_of_request(request), None)

    def charge(self, request: PendingRequest, now: float) -> None:
        """Charge the size of a request's stored answer to its sender's budgets."""
        slot = slot_of_request(request)
        budgets = self._admitted.pop(slot, [])
        size = self._answers.size(slot)
        if not size:  # no answer was stored
            return
        for budget in budgets:
            cost_s = request.kept_s * (size + OVERHEAD_BYTES) / budget.size
            level = self._level(budget, request.kept_s, now) + cost_s
            self._buckets.fill(budget.key, level, now)
            if budget.saved_at is not None and level > request.kept_s * UNSAVED_SHARE:
                self._answers.mark(budget.saved_at, until=now + level)

    def _level(self, budget: Budget, kept_s: int, now: float) -> float:
        """The seconds until the bucket is empty. It is full at `kept_s`."""
        saved = self._answers.find(budget.saved_at) if budget.saved_at is not None else None
        level = self._buckets.level(budget.key, 2 * kept_s, now)
        return level if saved is None else max(level, min(saved.until - now, 2 * kept_s))


def _budgets(caller: Caller, address: str, kept_s: int) -> list[Budget]:
    """The budgets of a sender for answers that are kept this long."""
    budgets: list[Budget] = []
    has_role = bool(caller.user and caller.roles)
    if caller.user:
        slot = slot_of(partition_of(caller.user), f"budget/{caller.user}/{kept_s}")
        budgets.append(Budget((caller.user, kept_s), ROLE_BYTES if has_role else USER_BYTES, slot))
    if not has_role and is_limited(address):
        budgets.append(Budget((address, kept_s), ADDRESS_BYTES))
    return budgets
