"""Describes all operations in progress, and performs the actions that fall to this node. No I/O.

The *coordinator* is the first node that is alive. It needs no election: actions are idempotent, so it does no
harm if two nodes briefly take that role.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final, TypeAlias

from connserver.cluster.admin_api.base import Request
from connserver.cluster.messages import OperationRecord
from connserver.limits import RECORD_TEXT_CHARS
from connserver.protocol.ids import SPLIT_ERA, split_base_op
from connserver.protocol.records import replace
from connserver.util.backoff import Backoff
from gossip.admin.replica_commands import Log
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState
from gossip.operations.nodes import move_steps, node_steps
from gossip.operations.plugins import plugin_steps
from gossip.operations.reported import task_steps, worker_steps
from gossip.operations.rollouts import apply_steps, upgrade_steps
from gossip.operations.split import split_steps
from gossip.operations.step import Observation, StartLog, Step

SOURCES: Final[tuple[Callable[[Observation], Iterable[Step]], ...]] = (
    upgrade_steps,
    task_steps,
    node_steps,
    apply_steps,
    move_steps,
    split_steps,
    plugin_steps,
    worker_steps,
)
"""Every kind of operation, in the order in which `status` lists them."""
RETRY_S: Final = Backoff(0.5, 30.0)
"""The delay before an action is repeated. It grows because each attempt to split a group pauses players."""

Submit: TypeAlias = Callable[[Request[object], float, Callable[[str], None]], None]
"""Sends an admin request at the given time, and calls back exactly once with its error or ""."""
Probe: TypeAlias = Callable[[str], str | None]
"""Returns why a TCP endpoint cannot be reached, "" if it can, or None if that is not known yet."""
StepKey: TypeAlias = tuple[str, str, int]


@dataclass(slots=True)
class _Attempts:
    """This node's attempts at one step. `due` is inf while an answer is outstanding."""

    record: OperationRecord
    count: int = 0
    due: float = 0.0
    error: str = ""


class OperationDriver:
    """Reconciles the operations in progress. `observe()` returns what this node knows now."""

    def __init__(self, observe: Callable[[], Observation], log: Log, submit: Submit, probe: Probe) -> None:
        self._observe = observe
        self._log = log
        self._submit = submit
        self._probe = probe
        self._now = 0.0
        self._seen: Observation | None = None
        self._steps: list[Step] = []
        self._attempts: dict[StepKey, _Attempts] = {}

    def describe(self) -> list[OperationRecord]:
        """The operations in progress, with the errors of the nodes that perform their actions."""
        seen, steps = self._current()
        errors = {
            _key(failed): failed.problem
            for record in seen.cluster.alive.values()
            for failed in record.failed_steps
        }
        records = (step.record for step in steps)
        return [replace(each, problem=each.problem or errors.get(_key(each), "")) for each in records]

    def failed_steps(self) -> list[OperationRecord]:
        """The steps whose latest attempt on this node has failed, for its node record."""
        failed = (each for each in self._attempts.values() if each.error)
        return [replace(each.record, problem=each.error[:RECORD_TEXT_CHARS]) for each in failed]

    def alerts(self) -> Iterator[Alert]:
        """An alert for each operation that is blocked, on the coordinator. `apply` has `settings-wait`."""
        cluster = self._observe().cluster
        if _coordinator(cluster) != cluster.node:
            return
        for each in self.describe():
            if each.problem and each.kind != "apply":
                text = f"The operation `{each.kind}` ({each.subject}) is blocked: {each.problem}."
                yield Alert("operation-blocked", f"operation:{each.kind}", text[:RECORD_TEXT_CHARS])

    def tick(self, now: float) -> bool:
        """Perform the actions that are due. Returns whether this node has any, or had until now."""
        self._now = now
        seen, steps = self._current()
        own = [step for step in steps if step.action and _performer(step, seen.cluster) == seen.cluster.node]
        before = self._attempts
        self._attempts = {
            _key(step.record): before.get(_key(step.record), _Attempts(step.record)) for step in own
        }
        for step in own:
            attempts = self._attempts[_key(step.record)]
            if attempts.due <= now:
                self._attempt(step, attempts)
        return bool(before or own)

    def _current(self) -> tuple[Observation, list[Step]]:
        """The latest observation and its steps, which are computed only after a change."""
        seen = self._observe()
        last = self._seen
        if last is None or last.cluster is not seen.cluster or last.settings is not seen.settings:
            self._seen, self._steps = seen, [step for source in SOURCES for step in source(seen)]
        return seen, self._steps

    def _attempt(self, step: Step, attempts: _Attempts) -> None:
        problems = [self._probe(endpoint) for endpoint in step.endpoints]
        if any(problem != "" for problem in problems):  # also None, while a probe has no result yet
            attempts.error = next(filter(None, problems), attempts.error)
            return
        attempts.count += 1
        attempts.due = inf
        action = step.action
        if isinstance(action, StartLog):
            error = self._log.begin_era(
                action.group, split_base_op(action.group), (SPLIT_ERA - 1, action.view)
            )
            self._answered(attempts, error)
        elif action is not None:
            self._submit(action, self._now, partial(self._answered, attempts))

    def _answered(self, attempts: _Attempts, error: str) -> None:
        attempts.error = error
        attempts.due = self._now + RETRY_S.delay(attempts.count)


def _key(record: OperationRecord) -> StepKey:
    return record.kind, record.subject, record.step


def _performer(step: Step, cluster: ClusterState) -> str:
    return step.node or _coordinator(cluster)


def _coordinator(cluster: ClusterState) -> str:
    """The first node that is alive and serves."""
    for name, record in cluster.alive.items():
        if not record.refusal:
            return name
    return ""
