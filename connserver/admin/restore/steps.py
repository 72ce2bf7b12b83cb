"""The steps of a restore on this machine. Each is a detached task, which outlives the operator's command."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from connserver.admin.client import Admin
from connserver.admin.host.database import is_running
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.host.readiness import NO_ANSWER, processes_of
from connserver.admin.host.rolling import try_status
from connserver.admin.host.tasks import HostTask, Work, run_detached
from connserver.admin.operations import Progress, audited
from connserver.admin.polling import attempts
from connserver.admin.restore.contents import require_loadable_code
from connserver.admin.restore.first_start import read_marker
from connserver.admin.restore.journal import (
    TASK_KIND,
    Journal,
    Order,
    clear_staging,
    has_journal,
    read_journal,
    refuse_unfinished,
    staged_backup,
    write_journal,
)
from connserver.admin.restore.runner import Runner
from connserver.admin.restore.saving import Heads, ledger_heads, log_heads, save_present
from connserver.admin.restore.switch import conclude, is_leader, load, present_id, settle
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.status import Status
from connserver.cluster.messages import OperationRecord
from connserver.config import ClusterConfig, Locations
from connserver.config.active_settings import active_config
from connserver.config.groups import current_group_count
from connserver.errors import ClusterError, ConnServerError, StalePlan

STEPS: Final = (
    "checking the plugins",
    "stopping the game",
    "saving the present data",
    "loading the backup",
    "starting the game",
)
CHECK, STOP, SAVE, LOAD, START = range(1, len(STEPS) + 1)
SERVED_TIMEOUT_S: Final = 600
REPORT_INTERVAL_S: Final = 30
POLL_INTERVAL_S: Final = 0.3
SUPERSEDED: Final = (
    "another restore, a reset or a restart has cancelled this restore; see `cs-cluster status`, and restore "
    "again if needed"
)


def run_step(config: ClusterConfig, work: Work, *arguments: object, progress: Progress) -> None:
    """Perform one of this module's tasks, whose arguments travel as JSON. Raises ClusterError."""
    first = OperationRecord(TASK_KIND, config.cluster.name, CHECK, len(STEPS), "starting")
    encoded = [msgspec.json.encode(argument).decode() for argument in arguments]
    with Admin(config, Locations(config), lazy=True) as admin:
        run_detached(admin, first, work, encoded, progress=progress)


def restore_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """Carry out an `Order` on the only machine of a game."""
    config = active_config(admin.config)
    order = msgspec.json.decode(arguments[0], type=Order)
    if has_journal(config):
        refuse_unfinished(config)
    try:
        check_task(admin, task, arguments)
    except ConnServerError:
        clear_staging(config, order.cluster_id)
        raise
    runner = Runner(config)
    failure = None
    try:
        _stop(config, order, runner, task)
        _load(admin, order, log_heads(config), ledger_heads(config), task)
    except Exception as error:  # whatever has failed, the game must not stay down
        failure = error
    journal = read_journal(config)
    if journal is not None:
        outcome = settle(config, journal)
        if outcome.is_committed:  # also after a failure, if that came after the commit
            _start(runner, task)
            return
    message = f"{str(failure).rstrip('.')}. Nothing was restored, and the game keeps its data"
    if runner.was_running and order.former_id:
        try:
            _start(runner, task)
        except ConnServerError as error:
            message += f", but it has not started: {error}"
    raise ClusterError(message) from failure


def check_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """On the leader: make the checks of an `Order` that need the operator's consent, because code runs."""
    order = msgspec.json.decode(arguments[0], type=Order)
    _begin(task, CHECK)
    require_current(admin.config, order)
    require_loadable_code(admin.config, staged_backup(admin.config, order.cluster_id), task.say)
    if is_running(admin.config):
        protect_last_copies(admin, [order.nodes], task.say)


def stop_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """Stop one of several machines for an `Order`, until it learns the outcome."""
    config = active_config(admin.config)
    if has_journal(config):
        refuse_unfinished(config)
    _stop(config, msgspec.json.decode(arguments[0], type=Order), Runner(config), task)


def load_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """On the leader: save the present data and load the backup, given the `Order` and both `Heads`."""
    order = msgspec.json.decode(arguments[0], type=Order)
    heads, facts = (msgspec.json.decode(each, type=Heads) for each in arguments[1:])
    _load(admin, order, heads, facts, task)


def resume_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """End a restore and start. The leader decides its outcome; the others get that as their `Journal`."""
    config = active_config(admin.config)
    outcome = msgspec.json.decode(arguments[0], type=Journal)
    journal = read_journal(config)
    if journal is None:
        clear_staging(config, outcome.order.cluster_id)  # so that a slow command cannot still commit it
    elif journal.order != outcome.order:
        raise ClusterError(SUPERSEDED)
    elif is_leader(config, journal.order):
        settle(config, journal)
    else:
        conclude(config, outcome)
    if present_id(config) or outcome.order.former_id:  # otherwise an empty game would start
        _start(Runner(config), task)


def _begin(task: HostTask, step: int) -> None:
    task.step(step, STEPS[step - 1])
    task.show("")
    task.say(STEPS[step - 1].capitalize())


def require_current(config: ClusterConfig, order: Order) -> None:
    """Check an order's stamp against this machine's files, because the game may be stopped."""
    if not staged_backup(config, order.cluster_id).exists():  # planning another restore deletes it
        raise ClusterError(SUPERSEDED)
    if present_id(config) != order.former_id:  # with a new plan, `--before restore` would undo that one
        raise ClusterError(SUPERSEDED)
    active = active_config(config)
    if {node.name for node in active.nodes} != set(order.nodes):
        raise StalePlan.because("the nodes were changed")
    if order.former_groups not in (None, current_group_count(active)):
        raise StalePlan.because("a group was split")


def _stop(config: ClusterConfig, order: Order, runner: Runner, task: HostTask) -> None:
    _begin(task, STOP)
    write_journal(config, Journal(order))
    runner.stop()


def _load(admin: Admin, order: Order, heads: Heads, facts: Heads, task: HostTask) -> None:
    config = active_config(admin.config)
    require_current(config, order)
    if read_journal(config) != Journal(order):  # this machine has rebooted, and abandoned the restore
        raise ClusterError(SUPERSEDED)
    with audited(admin, "restore", OPERATOR, {"moment": order.moment, "replaced": order.former_id}):
        _begin(task, SAVE)
        journal = save_present(config, order, heads, facts, task)
        _begin(task, LOAD)
        load(config, journal, task)


def _start(runner: Runner, task: HostTask) -> None:
    _begin(task, START)
    runner.start(task)


def wait_until_served(config: ClusterConfig, progress: Progress) -> None:
    """Wait for the groups and this machine's gateways after a start. Raises ClusterError."""
    locations = Locations(config)
    report_at_s = REPORT_INTERVAL_S
    with Admin(config, locations, lazy=True) as admin:
        for left_s in attempts(admin.clock, SERVED_TIMEOUT_S, POLL_INTERVAL_S):
            if not is_running(config):
                break
            if (status := try_status(admin)) is not None:
                ready = sum(group.state == "ready" for group in status.groups)
                progress.show(f"{ready} of {len(status.groups)} groups are served")
            if not (obstacle := _why_not_served(config, locations, status)):
                return
            if SERVED_TIMEOUT_S - left_s >= report_at_s:
                progress.say(f"Still waiting: {obstacle}")
                report_at_s += REPORT_INTERVAL_S
    raise ClusterError(
        "the game data is restored, but the game is not served yet; see `cs-cluster status` and `cs-cluster "
        "logs`. `cs-cluster restore --before restore` returns to the former data"
    )


def _why_not_served(config: ClusterConfig, locations: Locations, status: Status | None) -> str:
    if status is None:
        return NO_ANSWER
    for group in status.groups:
        if group.state != "ready":
            return f"group {group.id} is {group.state}: {group.reason}".removesuffix(": ")
    own = [each for node in config.host_nodes for each in processes_of(status, node.name)]
    for process in own:
        if process.role == "gateway" and process.state != "ready":
            return f"{process.name} is {process.state}: {process.reason}".removesuffix(": ")
    if read_marker(locations.cluster_dir)[1] is not None:
        return "the supervisor has not started all groups from the database"
    return "" if own else "this machine's processes are not known yet"
