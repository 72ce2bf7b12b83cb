"""Follows the long operations that the cluster performs by itself (see `gossip.operations`).

Invariant: following changes nothing, so a command can end at any moment once it has started its operation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Final

from connserver.admin.client import Admin, is_starting_or_running
from connserver.admin.polling import Waiting, attempts, follow
from connserver.cluster.admin_api.base import Request
from connserver.cluster.admin_api.status import GetStatus, OperationStatus, Status, describe_operation
from connserver.errors import ClusterError

POLL_INTERVAL_S: Final = 0.2
REPLY_TIMEOUT_S: Final = 2.0
"""Short, because the gossip process that is asked may be restarting."""
RESTART_TIMEOUT_S: Final = 20.0
"""How long a command waits for this host's node while another operation restarts it."""
BLOCKED_TIMEOUT_S: Final = 60.0
"""How long a command waits for an operation that is blocked by one problem."""
CONTINUES: Final = "The operation continues without this command; `cs-cluster status` shows its progress"


@contextmanager
def continuing(say: Callable[[str], None]) -> Iterator[None]:
    """Tell an operator who presses Ctrl-C that the operation continues."""
    try:
        yield
    except KeyboardInterrupt:
        with suppress(OSError):  # the reader of a pipe gets the signal too
            say(f"{CONTINUES}.")
        raise


def call_across_restart[ResultT](admin: Admin, request: Request[ResultT]) -> ResultT:
    """Send a request that changes nothing. If this host's node is restarting, wait for it."""
    for _ in attempts(admin.clock, RESTART_TIMEOUT_S, POLL_INTERVAL_S):
        try:
            return admin.call(request, timeout_s=REPLY_TIMEOUT_S)
        except ClusterError as error:
            last_error = error
        if not is_starting_or_running(admin.locations):
            break
        admin.disconnect()
    raise last_error


def with_stamp_after_restart[ResultT](admin: Admin, run: Callable[[], ResultT]) -> ResultT:
    """Call `Admin.with_stamp`. If this host's node is restarting, wait for it first."""
    call_across_restart(admin, GetStatus())
    return admin.with_stamp(run)


def follow_operations(
    admin: Admin,
    select: Callable[[OperationStatus], bool],
    say: Callable[[str], None],
    *,
    is_done: Callable[[Status], bool] = lambda status: True,
    every_s: float | None = None,
) -> Status:
    """Report the selected operations until none is left and `is_done`. Returns the status at that time.

    `is_done` is called with every status. Raises ClusterError if a problem lasts for BLOCKED_TIMEOUT_S.
    """
    status: Status

    def observe() -> Iterator[Waiting]:
        nonlocal status
        reported: list[str] = []
        while True:
            try:
                status = admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S)
            except ClusterError as error:
                admin.disconnect()  # this host's gossip process may be restarting
                problem = str(error)
            else:
                operations = [each for each in status.operations if select(each)]
                if is_done(status) and not operations:
                    return
                lines = [describe_operation(each) for each in operations]
                for line in lines:
                    if line not in reported:
                        say(line)
                reported = lines or reported
                problem = next((describe_operation(each) for each in operations if each.problem), "")
                problem = problem if operations else "the cluster does not list the operation"
            yield Waiting(problem, BLOCKED_TIMEOUT_S if problem else inf)

    if every_s is None:
        every_s = POLL_INTERVAL_S
    with continuing(say):
        blocked = follow(admin.clock, observe(), every_s)
        if blocked:
            raise ClusterError(f"{blocked.reason}. {CONTINUES}")
    return status
