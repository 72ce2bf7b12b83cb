"""Restarts this host with the installed version of ConnServer, while the cluster serves.

Processes import some modules long after they start, so the files of a running version must not change. Each
version is installed in its own directory, and the previous one is kept for a rollback.

The restart is a detached task, so that this host is never left stopped because the command has ended.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.following import call_across_restart
from connserver.admin.host.changed_defaults import check_changed_defaults
from connserver.admin.host.database import postgres_programs
from connserver.admin.host.detached import start_detached
from connserver.admin.host.down import stop_supervisor
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.host.rolling import RollingRestart, try_status
from connserver.admin.host.service import install, system_unit, user_unit
from connserver.admin.host.settings import on_this_host, refuse_full_stop
from connserver.admin.host.tasks import HostTask, TaskCancelled, follow_task, run_detached
from connserver.admin.host.upgrade_turn import WAITING, take_turn
from connserver.admin.operations import Effect, Progress, ignore, operation
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.status import (
    UPGRADE_RESTARTS,
    UPGRADE_RETURNS,
    UPGRADE_STEPS,
    UPGRADE_WAITS,
    GetStatus,
    Status,
)
from connserver.cluster.admin_api.topology import FinishUpgrade
from connserver.cluster.feature_levels import KNOWN, refuse_retired_level
from connserver.cluster.messages import OperationRecord
from connserver.cluster.release import release
from connserver.config.differences import differences, listed
from connserver.errors import ClusterError
from connserver.storage.account import own_account
from connserver.storage.lock import LOCK_FILE, holder, is_locked
from connserver.supervisor.interface.settings import read_settings
from connserver.supervisor.interface.task_file import forget_ended_task, read_task, running_task

if TYPE_CHECKING:
    import psutil

    from connserver.config import ClusterConfig
    from partition.interface.rehearsal import Findings

PROGRAM_VARIABLES: Final = frozenset({"PYTHONHOME", "PYTHONPATH", "VIRTUAL_ENV", "CONNSERVER_CALLED_AS"})
"""Environment variables that belong to one installation of ConnServer."""
STARTING: Final = "starting"
"""The step's text until the task's process runs. Only from then on does the upgrade outlive its command."""


class UpgradeResult(AdminRecord):
    """The nodes that were upgraded, and the cluster's state afterwards."""

    version: str
    upgraded: list[str]
    others: dict[str, str]
    """The version of each node and remote gateway that runs another one; "" if unknown."""
    level: int
    """The active feature level."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradePlan:
    """What an upgrade of this host involves."""

    config: ClusterConfig
    status: Status
    supervisor: psutil.Process
    nodes: list[str]
    """The nodes of this host."""
    versions: list[str]
    """The versions that they run."""
    is_outdated: bool
    """Whether they run another version or installation than this command, or libraries that have changed."""
    restart: Callable[[], None] | None
    """Restarts this host with this version. None if no restart is planned."""
    notes: Sequence[str] = ()
    """The changed defaults that affect this host, and what changes for clients."""

    def preview(self) -> UpgradeResult:
        """Return the result of a dry run."""
        return UpgradeResult(release(), [], other_versions(self.status), self.status.level)


def follow_running_upgrade(admin: Admin, progress: Progress) -> None:
    """Wait for the upgrade of this host that an earlier command has started, if it is still running."""
    folder = admin.locations.cluster_dir
    if (task := running_task(folder)) is not None and task.kind == "upgrade":
        progress.say("This host is already being upgraded.")
        follow_task(folder, progress, admin.clock)


def plan_upgrade(
    admin: Admin,
    *,
    finish: bool,
    allow_harm: bool = False,
    show: Callable[[str], None] = ignore,
    warn: Callable[[str], None] = ignore,
) -> UpgradePlan:
    """Check that this host can be upgraded, or raise ClusterError. With `finish`, nothing is restarted.

    `warn` later receives the messages from reinstalling a systemd service.
    """
    status = call_across_restart(admin, GetStatus())
    running = read_settings(admin.locations.cluster_dir)
    refuse_retired_level(status.level)
    first = next(iter(running.values()))
    is_dev = first.local.open_login  # it cannot be restarted from here, but its game may need new features
    config = first if finish and is_dev else on_this_host(admin.config, first)
    if status.level > KNOWN:
        raise ClusterError(
            f"version {release()} is too old for this cluster: the upgrade to a later one was finished"
        )
    members = {node.name: node for node in status.nodes}
    nodes = [node for node in running if node in members]
    versions = sorted({members[node].version for node in nodes})
    supervisor = holder(admin.locations.cluster_dir / LOCK_FILE)
    runs_this_installation = versions == [release()] and is_this_program(supervisor)
    is_current = runs_this_installation and not has_outdated_libraries(status, nodes)
    is_outdated = bool(nodes) and not is_current
    restart = None
    notes = []
    if is_outdated and not finish:
        for node in nodes:
            if config.digest != running[node].digest:  # the other nodes would refuse this one
                refuse_full_stop(differences(running[node], config))
        _require_access(supervisor)
        if versions != [release()]:
            show("checking the running plugins against the game data")
            findings = _check_plugins(admin, config, supervisor, allow_harm=allow_harm)
            show("")
            notes = check_changed_defaults(
                first, config, has_plugins=findings.has_plugins, has_login_handler=findings.has_login_handler
            )
            notes += findings.notes
        restart = choose_restart(config, supervisor, warn)
    return UpgradePlan(
        config=config,
        status=status,
        supervisor=supervisor,
        nodes=nodes,
        versions=versions,
        is_outdated=is_outdated,
        restart=restart,
        notes=notes,
    )


def _require_access(supervisor: psutil.Process) -> None:
    if reason := system.why_unsupported("upgrade"):
        raise ClusterError(reason)
    if not system.is_root() and system.user_id() != system.user_of(supervisor):
        raise ClusterError(
            f"run this as {supervisor.username()}, who started the cluster, or for a system service as root"
        )


def _check_plugins(
    admin: Admin, config: ClusterConfig, supervisor: psutil.Process, *, allow_harm: bool
) -> Findings:
    from connserver.admin.host.upgrade_check import check_running_plugins  # it imports the workers' modules

    is_own_account = system.user_id() == system.user_of(supervisor)
    shell = os.environ
    # The other account must not learn root's variables.
    variables = shell if is_own_account else {name: shell[name] for name in PROGRAM_VARIABLES & shell.keys()}
    directory = Path(supervisor.cwd())
    return check_running_plugins(
        admin,
        config,
        account_name="" if is_own_account else supervisor.username(),
        environment=upgraded_environment(supervisor.environ(), variables, directory),
        directory=directory if directory.is_dir() else Path("/"),
        allow_harm=allow_harm,
    )


@operation("upgrade", OPERATOR, Effect.DISRUPTS, in_console=False)
def upgrade_host(
    admin: Admin, finish: bool = False, *, plan: UpgradePlan, progress: Progress
) -> UpgradeResult:
    """Carry out a plan and wait until this host is ready. With `finish`, then activate the new features."""
    rolling = RollingRestart(admin, progress.say)
    status = plan.status
    if plan.restart is None:
        for node in plan.nodes:
            rolling.wait_until_ready(node)
        folder = admin.locations.cluster_dir
        last_task = read_task(folder)
        if last_task is not None and last_task.record.kind == "upgrade":
            forget_ended_task(folder)  # if it has failed, that is now repaired
    else:
        if not plan.config.storage.dsn:
            # Any download happens now, while the previous version still serves.
            postgres_programs(own_account(), admin.locations.storage_dir, progress.show)
        first = OperationRecord("upgrade", listed(plan.nodes), UPGRADE_WAITS, UPGRADE_STEPS, STARTING)
        run_detached(admin, first, upgrade_task, progress=progress)
        status = try_status(admin) or status
    level = status.level
    if finish:
        level = admin.call(FinishUpgrade()).level
    return UpgradeResult(release(), plan.nodes if plan.restart else [], other_versions(status), level)


def upgrade_task(admin: Admin, task: HostTask, arguments: Sequence[str]) -> None:
    """Restart this host with this version, in the process of a detached task."""
    task.step(UPGRADE_WAITS, WAITING)
    # The command has tested the data. The plugins are loaded again, in case of a reload since.
    restart_host(admin, plan_upgrade(admin, finish=False, allow_harm=True, warn=task.say), task)


def restart_host(admin: Admin, plan: UpgradePlan, task: HostTask) -> None:
    """Restart this host's nodes together, and wait for them. A failure's message says how to roll back."""
    if (restart_supervisor := plan.restart) is None:
        return

    def restart_and_report() -> None:
        task.step(UPGRADE_RESTARTS, f"restarting with version {release()}")
        restart_supervisor()
        task.step(UPGRADE_RETURNS, "catching up, and taking its groups back")

    rolling = RollingRestart(admin, task.say, task.checkpoint)
    restart: Callable[[], None] = restart_and_report
    # The command line must be read while the previous supervisor exists.
    previous_program = Path(plan.supervisor.cmdline()[0]).with_name("cs-cluster")
    before = plan.status
    if serves_without(before, plan.nodes):
        take_turn(admin, plan.nodes, task)
        before = try_status(admin) or before
        # One supervisor runs all local nodes, so the calls are nested: every node hands off its primaries
        # before the single restart.
        for node in reversed(plan.nodes):
            restart = partial(rolling.restart_node, node, restart, release())
    protect_last_copies(admin, [plan.nodes], task.say)
    try:
        restart()
        for node in plan.nodes:
            rolling.wait_until_recovered(before, node)
    except TaskCancelled:
        raise
    except ClusterError as error:
        local = plan.config.local
        command = [str(previous_program), "--cluster", str(plan.config.file)]
        command += ["--state-dir", str(local.state_dir)]
        if local.node:
            command += ["--node", local.node]
        is_running = is_locked(admin.locations.cluster_dir / LOCK_FILE)
        command += ["upgrade"] if is_running else ["up", "--detach"]
        raise ClusterError(
            f"{error}. See `cs-cluster logs`. To roll back to the previous version, run "
            f"`{shlex.join(command)}`"
        ) from None


def has_outdated_libraries(status: Status, nodes: Sequence[str]) -> bool:
    """Whether workers of these nodes have imported a library that has since been replaced."""
    subjects = {alert.about for alert in status.alerts if alert.name == "libraries-outdated"}
    return any(f"node:{node}" in subjects for node in nodes)


def is_this_program(supervisor: psutil.Process) -> bool:
    """Whether the supervisor runs from the same installation as this command."""
    return Path(supervisor.cmdline()[0]).parent == Path(sys.executable).parent


def choose_restart(
    config: ClusterConfig, supervisor: psutil.Process, warn: Callable[[str], None] = ignore
) -> Callable[[], None]:
    """Return a function that restarts this host with this version, in the way it was started before.

    Raises ClusterError if only the operator or another account can restart it.
    """
    for unit, account in ((system_unit(config), supervisor.username()), (user_unit(config), None)):
        if "NOTIFY_SOCKET" in supervisor.environ() and unit.exists():
            if account and not system.is_root():
                raise ClusterError(f"run this as root, because {unit} runs the cluster")
            return partial(install, config, account, warn)
    if "--report-fd" not in supervisor.cmdline():
        raise ClusterError(
            f"the supervisor of this host (pid {supervisor.pid}) was not started by `up --detach` or as a "
            f"service of `cs-cluster service`, so only you can replace it: start version {release()} in its "
            "terminal, container or service manager, on one machine at a time. Then run this command again: "
            "it waits until the cluster is healthy, and prints the next step"
        )
    if system.user_id() != system.user_of(supervisor):
        raise ClusterError(f"run this as {supervisor.username()}, who started the cluster")
    return partial(_restart_detached, config, supervisor)


def _restart_detached(config: ClusterConfig, supervisor: psutil.Process) -> None:
    directory = Path(supervisor.cwd())  # its variables may have relative paths
    environment = upgraded_environment(supervisor.environ(), os.environ, directory)
    stop_supervisor(supervisor)
    start_detached(config, environment=environment, directory=directory if directory.is_dir() else None)


def upgraded_environment(
    running: Mapping[str, str], shell: Mapping[str, str], directory: Path
) -> dict[str, str]:
    """Return the new supervisor's environment: that of the `running` one, plus new variables of this `shell`.

    Variables that select the installation come from the shell, so that the previous version does not start
    again. `directory` is the working directory of the running supervisor.
    """
    inherited = {name: value for name, value in running.items() if name not in PROGRAM_VARIABLES}
    libraries = [
        entry
        for entry in running.get("PYTHONPATH", "").split(os.pathsep)
        if entry and not (directory / entry / "connserver" / "__init__.py").exists()
    ]
    shell_entries = [
        str(Path(entry).absolute()) for entry in shell.get("PYTHONPATH", "").split(os.pathsep) if entry
    ]
    if entries := dict.fromkeys((*shell_entries, *libraries)):
        inherited["PYTHONPATH"] = os.pathsep.join(entries)
    return {**shell, **inherited}


def serves_without(status: Status, nodes: Sequence[str]) -> bool:
    """Whether every group has a majority without these nodes."""
    return all(
        2 * len({*nodes}.intersection(group.replicas)) < len(group.replicas) for group in status.groups
    )


def other_versions(status: Status) -> dict[str, str]:
    """Return the version of each node and remote gateway that does not run this version."""
    others = {node.name: node.version for node in status.nodes if node.version != release()}
    for gateway in status.gateways:
        if gateway.node not in others and gateway.version != release():
            others[gateway.name] = gateway.version
    return others
