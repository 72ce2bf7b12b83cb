"""Keeps an undo plan from `undo.plan` until `undo.run`, so that exactly what the operator saw is executed."""

from __future__ import annotations

from threading import Lock
from typing import TYPE_CHECKING, Final

from connserver.cluster.admin_api.base import to_document
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.history.plan import Plan

MAX_PLANS: Final = 16


class UndoPlans:
    """The most recent plans, by number. Thread-safe."""

    def __init__(self) -> None:
        self._plans: dict[int, Plan] = {}
        self._last_number = 0
        self._lock = Lock()

    def add(self, plan: Plan) -> dict[str, object]:
        """Keep a plan, and describe it for the page. Its number is under the key `plan`."""
        from connserver.admin.history.records import change_row, summarize

        with self._lock:
            self._last_number = number = self._last_number + 1
            self._plans[number] = plan
            self._plans.pop(number - MAX_PLANS, None)
        others = [change_row(change) for change in plan.others]
        return {**to_document(summarize(plan)), "others": others, "notes": plan.notes, "plan": number}

    def take(self, number: int) -> Plan:
        """Remove and return a plan, so that it runs at most once."""
        with self._lock:
            plan = self._plans.pop(number, None)
        if plan is None:
            raise ClusterError("this undo plan has already been run or has expired; reload the page")
        return plan
