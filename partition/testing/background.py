"""Runs the background functions and durable jobs of a `TestWorld`, without threads or processes."""

from __future__ import annotations

import traceback
from typing import TYPE_CHECKING, NamedTuple

from connserver.errors import ClientError
from connserver.plugin import Result
from connserver.protocol.model import Value
from connserver.telemetry.lines import scrub
from partition.features.background.job_attempts import run_attempt
from partition.kernel.handlers.effects import Background
from partition.kernel.handlers.methods import DurableFunction
from partition.messages.callers import Caller

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster


class PendingWork(NamedTuple):
    """Work that a handler of `group` has started."""

    group: int
    work: Background
    caller: Caller


class BackgroundRunner:
    """The background work of all groups. `pending` has not run yet."""

    def __init__(self, cluster: Cluster) -> None:
        self.pending: list[PendingWork] = []
        self._cluster = cluster

    def start(self, group: int, work: Background, caller: Caller) -> None:
        """Accept work from a group."""
        self.pending.append(PendingWork(group, work, caller))

    def take_ready(self) -> list[PendingWork]:
        """Remove and return the work that may run.

        It waits for the commit that starts it, so that a test can crash between the two.
        """
        groups = self._cluster.groups
        uncommitted = {each.group for each in self.pending if groups[each.group].turn.has_changes}
        ready = [each for each in self.pending if each.group not in uncommitted]
        self.pending = [each for each in self.pending if each.group in uncommitted]
        return ready

    def worker_crashed(self, group: int) -> None:
        """Lose the pending work of a group."""
        for each in self.pending:
            if each.group == group and each.work.job:
                self._attempt_job(group, each.work)  # the worst case: it takes effect, and its result is lost
        self.pending = [each for each in self.pending if each.group != group]

    def run(self, group: int, work: Background, caller: Caller) -> None:
        """Run work, and pass the result to its group if anything awaits it."""
        result = self._attempt_job(group, work) if work.job else self._call_function(group, work)
        if work.has_receiver(result.failure()):
            self._cluster.groups[group].background_done(work, caller, result, self._cluster.now)

    def _call_function(self, group: int, work: Background) -> Result:
        cluster = self._cluster
        value: Value = None
        error: ClientError | None = None
        try:
            with cluster.environment.active(group, is_job=True):
                function = cluster.groups[group].plugins.backgrounds[work.function]
                if function.process_timeout_s:
                    value, error = run_attempt(function, work.arguments, self._report)
                else:
                    value = function.call(work.arguments)
        except ClientError as refusal:
            error = refusal
        except Exception as failure:
            error = ClientError("plugin_error", f"{work.function} failed", incident=scrub(repr(failure)))
            self._report(error.reason, failure)
        return Result.of(value, error)

    def _attempt_job(self, group: int, work: Background) -> Result:
        function = self._cluster.groups[group].plugins.backgrounds.get(work.function)
        if not isinstance(function, DurableFunction):
            return Result(error="unknown_method")
        with self._cluster.environment.active(group, is_job=True):
            return Result.of(*run_attempt(function, work.arguments, self._report))

    def _report(self, what: str, failure: BaseException) -> str:
        incident = f"job-{len(self._cluster.incidents) + 1}"
        details = "".join(traceback.format_exception(failure))
        self._cluster.record_incident(incident, scrub(f"{what}\n{details}"))
        return incident
