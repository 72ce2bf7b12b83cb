"""The operations that the console serves: those of `connserver.admin`, and those that need its own state."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from types import SimpleNamespace
from typing import Any, Final, get_type_hints

from connserver.admin.drill.run import drill
from connserver.admin.operations import Effect, Limit, Operation, all_operations, audited, operator_parameters
from connserver.admin.roles import VIEWER
from connserver.admin.undo.operations import prepare_undo, run_undo
from connserver.cluster.admin_api.server import parse_argument
from connserver.console.caller import Caller
from connserver.console.drilling import start_drill
from connserver.console.jobs import Job
from connserver.console.playground import describe_game


@dataclass(frozen=True)
class ConsoleOperation:
    """An operation that requires `role`. The page asks for confirmation if it `harms`.

    The parameters of `function` declare its arguments, and `run(caller, **arguments)` executes it. If it
    `audits_itself`, `run` or the job that it starts writes the audit log.
    """

    name: str
    role: str
    harms: bool
    function: Callable[..., object]
    run: Callable[..., object]
    audits_itself: bool = False

    @property
    def arguments(self) -> list[str]:
        """The names of its arguments."""
        return list(operator_parameters(self.function))

    @cached_property
    def _types(self) -> dict[str, object]:
        parameters = operator_parameters(self.function)
        # Other annotations of the function may name types that are imported only for type checking.
        annotated = SimpleNamespace(__annotations__={name: p.annotation for name, p in parameters.items()})
        return get_type_hints(annotated, inspect.unwrap(self.function).__globals__, include_extras=True)

    def call(self, caller: Caller, arguments: Mapping[str, object]) -> object:
        """Run it. Raises ValueError if the arguments are invalid, and ClusterError if the cluster refuses."""
        values = {name: each.default for name, each in operator_parameters(self.function).items()}
        for name, value in arguments.items():
            if name not in values:
                raise ValueError(f"{self.name} has no argument {name[:60]!r}")
            values[name] = parse_argument(name, value, self._types[name])
        if missing := [name for name, value in values.items() if value is inspect.Parameter.empty]:
            raise ValueError(f"`{missing[0]}` is required")
        return self.run(caller, **values)


def console_operation(operation: Operation[..., object]) -> ConsoleOperation:
    """Adapt an operation of `connserver.admin`. One that reports progress becomes a background job."""

    def run(caller: Caller, /, **arguments: object) -> object:
        with caller.cluster() as admin:
            return operation.function(admin, **arguments)  # the server writes the audit log

    def start_job(caller: Caller, /, **arguments: object) -> object:
        if operation.console_check is not None:
            operation.console_check(**arguments)

        def work(job: Job) -> object:
            with caller.cluster() as admin:
                return operation(admin, **arguments, progress=job)

        return caller.start(operation.name, work)

    is_long = "progress" in inspect.signature(operation.function).parameters
    harms = operation.effect is Effect.DISRUPTS
    return ConsoleOperation(
        operation.name, operation.role, harms, operation.function, start_job if is_long else run, is_long
    )


def _local(name: str, role: str, function: Callable[..., object]) -> ConsoleOperation:
    """Declare an operation that only the console has. Its function takes the `Caller`."""
    return ConsoleOperation(name, role, False, function, function)


def _status(caller: Caller) -> object:
    return caller.console.status.get()


def _live(caller: Caller) -> object:
    return {"status": caller.console.status.get(), "jobs": caller.console.jobs.documents()}


def _operator_history(caller: Caller, limit: Limit = 100) -> object:
    return {"operations": caller.console.log.newest(limit)}


def _plan_undo(caller: Caller, /, **arguments: Any) -> object:
    with caller.cluster() as admin:
        options = {name: value for name, value in arguments.items() if value}
        return caller.console.undo_plans.add(prepare_undo.function(admin, **arguments), options)


def _run_undo(caller: Caller, plan: int) -> object:
    taken, options = caller.console.undo_plans.take(plan)
    with caller.cluster() as admin, audited(admin, run_undo.name, run_undo.role, options):
        return {"undo": str(run_undo.function(admin, plan=taken)), "remaining": taken.remaining}


_LOCAL: Final = (
    replace(console_operation(prepare_undo), run=_plan_undo),
    replace(console_operation(run_undo), function=_run_undo, run=_run_undo, audits_itself=True),
    replace(console_operation(drill), function=start_drill, run=start_drill, audits_itself=False),
    _local("status", VIEWER, _status),
    _local("live", VIEWER, _live),
    _local("operator.history", VIEWER, _operator_history),
)
_SHARED: Final = [console_operation(operation) for operation in all_operations() if operation.in_console]

OPERATIONS: Final = {operation.name: operation for operation in (*_LOCAL, *_SHARED)}
DEV_OPERATIONS: Final = OPERATIONS | {"playground": _local("playground", VIEWER, describe_game)}
