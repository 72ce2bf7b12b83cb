"""Declares what operators can do, once for the command line and the console.

An operation is a function in this package. It takes an `Admin` and typed arguments, returns a record, and
neither prints nor imports click:

    @operation("room.close", OPERATOR, Effect.DISRUPTS)
    def close_room(admin: Admin, room: Name) -> ClosedRoom: ...

A command calls it like any function. The console serves it as `POST /api/room.close`, after checking the
operator's role and the annotations of the arguments. Both write the audit log.

Keyword-only parameters are not arguments of the operator: the console cannot set them, and they are never
logged. Use them for callbacks, secrets and bulky values. A long operation takes the keyword-only parameter
`progress`, and the console then runs it as a background job. An operation that asks before it acts takes a
callback `approve(plan)`, which raises `Declined` to cancel it. One that replaces what an operator has seen
takes that as `based_on`, and raises `StateChanged` if it is outdated.
"""

from __future__ import annotations

import inspect
import pkgutil
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import wraps
from importlib import import_module
from typing import Annotated, Concatenate, Generic, ParamSpec, Protocol, TypeAlias, TypeVar

from msgspec import Meta

import connserver.admin
from connserver.admin.client import Admin, RetryingAdmin
from connserver.admin.polling import REPORT_DELAY_S
from connserver.admin.roles import VIEWER
from connserver.cluster.admin_api.status import GetStatus
from connserver.errors import ClusterError, OutcomeUnknown, Retryable, StateChanged
from connserver.limits import ADMIN_ROWS

Text: TypeAlias = Annotated[str, Meta(max_length=4_096)]
Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=4_096)]
Limit: TypeAlias = Annotated[int, Meta(ge=1, le=ADMIN_ROWS)]
Group: TypeAlias = Annotated[int, Meta(ge=0)]
Seconds: TypeAlias = Annotated[float, Meta(gt=0)]

ALERTS_TIMEOUT_S = 2.0

P = ParamSpec("P")
ResultT = TypeVar("ResultT", covariant=True)


class Effect(Enum):
    """What an operation does to the cluster or its game data."""

    READS = auto()
    CHANGES = auto()
    DISRUPTS = auto()
    """A change that affects players or is hard to revert. The console asks for confirmation."""


class Declined(Exception):
    """The operator has declined to confirm a change, so there is nothing to record in the audit log."""


class Progress(Protocol):
    """Receives the progress of a long operation."""

    def say(self, line: str) -> None:
        """Report a step, as a line that stays visible."""

    def show(self, text: str) -> None:
        """Report how far the current step is, replacing the previous report."""


def ignore(value: object) -> None:
    """Do nothing. This is the default of optional callbacks."""


def stamped[**P, ResultT](
    function: Callable[Concatenate[Admin, P], ResultT],
) -> Callable[Concatenate[Admin, P], ResultT]:
    """Make a function run inside `Admin.with_stamp`."""

    @wraps(function)
    def run(admin: Admin, /, *args: P.args, **kwargs: P.kwargs) -> ResultT:
        return admin.with_stamp(lambda: function(admin, *args, **kwargs))

    return run


def ask_once[PlanT](
    approve: Callable[[PlanT], None], key: Callable[[PlanT], object] = lambda plan: plan
) -> Callable[[PlanT], None]:
    """Wrap `approve` for `Admin.with_stamp`: it is called again only for a plan with a different `key`."""
    approved: list[object] = []

    def approve_if_different(plan: PlanT) -> None:
        if approved != [key(plan)]:
            approve(plan)
            approved[:] = [key(plan)]

    return approve_if_different


@dataclass(frozen=True)
class Operation(Generic[P, ResultT]):
    """An operation that requires `role`. An operation that builds on another calls the other's `function`,
    so that the audit log gets one entry."""

    name: str
    role: str
    effect: Effect
    in_console: bool
    function: Callable[Concatenate[Admin, P], ResultT]
    console_check: Callable[..., None] | None = None
    audits_result: str = ""

    def __post_init__(self) -> None:
        if self.role == VIEWER and self.effect is not Effect.READS:
            raise ValueError(f"operation {self.name} makes changes, so it must require a role above {VIEWER}")

    def __call__(self, admin: Admin, /, *args: P.args, **kwargs: P.kwargs) -> ResultT:
        """Run the operation, and record it in the audit log."""
        passed = inspect.signature(self.function).bind(admin, *args, **kwargs).arguments
        arguments = {
            name: passed[name]
            for name, parameter in operator_parameters(self.function).items()
            if name in passed and passed[name] != parameter.default
        }
        with audited(admin, self.name, self.role, arguments):
            result = self.function(admin, *args, **kwargs)
            if self.audits_result:
                arguments[self.audits_result] = getattr(result, self.audits_result)
            return result


_OPERATIONS: dict[str, Operation[..., object]] = {}


def operation(
    name: str,
    role: str,
    effect: Effect,
    *,
    in_console: bool = True,
    console_check: Callable[..., None] | None = None,
    audits_result: str = "",
) -> Callable[[Callable[Concatenate[Admin, P], ResultT]], Operation[P, ResultT]]:
    """Declare an operation. With `in_console=False`, only the command line offers it.

    The console passes the arguments of a long operation to `console_check` before it starts the job. The
    check rejects them by raising ValueError. The audit log has the result's field `audits_result` in place of
    the argument with that name.
    """

    def declare(function: Callable[Concatenate[Admin, P], ResultT]) -> Operation[P, ResultT]:
        if name in _OPERATIONS:
            raise ValueError(f"operation {name} is declared twice; give one of them another name")
        declared = Operation(name, role, effect, in_console, function, console_check, audits_result)
        _OPERATIONS[name] = declared
        return declared

    return declare


def all_operations() -> list[Operation[..., object]]:
    """Import every module of this package, and return the operations that they declare."""
    for module in pkgutil.walk_packages(connserver.admin.__path__, "connserver.admin."):
        # These declare no operations, and would load psycopg and `partition` into every console.
        is_heavy = module.name.startswith(
            ("connserver.admin.history.", "connserver.admin.past.", "connserver.admin.undo.")
        )
        if not is_heavy or module.name == "connserver.admin.undo.operations":
            import_module(module.name)
    return list(_OPERATIONS.values())


def operator_parameters(function: Callable[..., object]) -> dict[str, inspect.Parameter]:
    """Return the parameters that an operator supplies: all but the first and the keyword-only ones."""
    _, *parameters = inspect.signature(function).parameters.values()
    return {each.name: each for each in parameters if each.kind is not inspect.Parameter.KEYWORD_ONLY}


@contextmanager
def audited(admin: Admin, name: str, role: str, arguments: Mapping[str, object]) -> Iterator[None]:
    """Record an operation and its outcome in the audit log, unless every viewer may use it.

    That covers all changes, and the reads that need a higher role, such as the export of a user's data.
    """
    is_recorded = role != VIEWER
    error = ""
    try:
        with _with_known_causes(admin):
            yield
    except Declined:
        is_recorded = False
        raise
    except BaseException as failure:
        # StateChanged quotes fields, which may hold personal data.
        error = "out of date" if isinstance(failure, StateChanged) else str(failure) or "interrupted"
        raise
    finally:
        if is_recorded:
            with suppress(OSError):  # a full disk must not hide the outcome of a change that was made
                admin.audit(name, arguments, error)


@contextmanager
def _with_known_causes(admin: Admin) -> Iterator[None]:
    """Add the cluster's critical alerts to the error of an operation that gives up after waiting.

    Whatever has timed out knows only what it waited for, and not that a disk is full or a quorum is lost.
    """
    started = admin.clock.monotonic()
    try:
        yield
    except ClusterError as error:
        has_waited = admin.clock.monotonic() - started >= REPORT_DELAY_S
        if has_waited and type(error) in (ClusterError, Retryable, OutcomeUnknown):
            with suppress(ClusterError, ValueError):  # the cluster may be unable to say, and gets one attempt
                request = GetStatus()
                send = super(RetryingAdmin, admin).send if isinstance(admin, RetryingAdmin) else admin.send
                alerts = request.parse_result(send(request.command.name, {}, ALERTS_TIMEOUT_S)).alerts
                texts = {alert.name: alert.text for alert in alerts if alert.severity == "critical"}
                causes = [f"The cluster reports: {text}" for text in texts.values() if text not in str(error)]
                error.args = ("\n".join([str(error), *causes]),)
        raise
