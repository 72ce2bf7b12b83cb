"""Waits for a deployed game's certificate and backup, and tells the operator what is left to do."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from connserver.admin.backup.write import refuse_refill, wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.copies import copy_notice
from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.server.commands import Commands
from connserver.admin.deploy.server.remote_check import remote_problem
from connserver.admin.host.database import existing_database, require_current
from connserver.admin.host.rolling import try_status
from connserver.admin.host.service import unit_name
from connserver.admin.polling import attempts, retry
from connserver.cluster.admin_api.status import ProcessStatus
from connserver.cluster.states import BACKUP, BACKUP_NOT_TAKEN, CERTIFICATES, CHECKING, ProcessStateName
from connserver.config import ClusterConfig, Locations, load_cluster
from connserver.errors import ClusterError, ConnServerError, StorageError

JOBS: Final = {CERTIFICATES: "the certificate", BACKUP: "the backup"}
SETTLED: Final = frozenset[ProcessStateName]({"ready", "failed"})
WAIT_S: Final = 150.0
RETRY_WAIT_S: Final = 30.0
"""How long the retry of a failed job is awaited. A rate limit can forbid it."""
POLL_INTERVAL_S: Final = 0.5


def job_alerts(commands: Commands) -> dict[str, str]:
    """The problem of each periodic job that is failing, by role."""
    with suppress(ConnServerError):
        config = load_cluster(commands.directory / SETTINGS)
        with Admin(config, Locations(config), lazy=True) as admin:
            return _problems(_local_jobs(admin))
    return {}


def has_certificate(commands: Commands) -> bool:
    """Whether the game serves TLS with its current settings."""
    with suppress(ConnServerError):
        config = load_cluster(commands.directory / SETTINGS)
        if config.obtains_certificate:
            return Locations(config).certificate_file.exists()
        return config.gateway.tls_certificate_file is not None
    return False


def certificate_check(config: ClusterConfig, *, is_required: bool) -> Callable[[], None]:
    """Return a function that raises ClusterError if `config`, once applied, gets no first certificate."""
    if not (is_required and config.obtains_certificate):
        return lambda: None
    file = Locations(config).certificate_file
    was_attempted = any(file.parent.glob(f"{file.stem}.*"))

    def check() -> None:
        if file.exists():
            return
        with Admin(config, Locations(config), lazy=True) as admin:
            before = ""
            if was_attempted:
                before = _problems(_local_jobs(admin)).get(CERTIFICATES, "")
                _retry_jobs(config)
            problem = _await_job(admin, CERTIFICATES, before, file.exists)
        if not file.exists():
            # Drop the sentence about the retry that `connserver.supervisor.certificates.process` appends.
            cause = problem.partition(". The next attempt")[0].rstrip(".")
            raise ClusterError(cause or f"{config.https.domain} has no certificate")

    return check


def _retry_jobs(config: ClusterConfig) -> None:
    """Make failed jobs retry now, since the operator may have fixed the DNS or the firewall."""
    subprocess.run(["systemctl", "reload", unit_name(config)], check=False)


def report_outcome(commands: Commands, problems_before: Mapping[str, str], *, is_first: bool) -> bool:
    """Print the result of a deployment, and return whether nothing is missing."""
    config = load_cluster(commands.directory / SETTINGS)
    if problems_before:
        _retry_jobs(config)
    problems = []
    with Admin(config, Locations(config), lazy=True) as admin:
        if config.obtains_certificate:
            problems.append(_await_job(admin, CERTIFICATES, problems_before.get(CERTIFICATES, "")))
        if config.backup.every_hours:
            problems.append(_await_backup(admin, problems_before.get(BACKUP, "")))
            if not problems[-1] and (warning := remote_problem(config)):
                print(f"Warning: {warning}")  # no backup has failed yet, so neither does the deployment
    if is_first:  # the secrets of providers can be checked only now that the cluster runs
        faults = json.loads(commands.output("check", "--production", "--json", check=False))["faults"]
        problems += [f"{fault['message']} (on the server)" for fault in faults]
    if notice := copy_notice(config):
        print(notice)
    if not any(problems):
        print(f"{config.cluster.name} is deployed{_address(config)}")
        return True
    print(f"{config.cluster.name} is deployed, but needs your attention. Fix this, and deploy again:")
    for problem in filter(None, problems):
        print(f"  {problem}")
    return False


def _await_backup(admin: Admin, problem_before: str) -> str:
    """Repeat a failed backup once, because it may have raced a restart or the archive's failover."""
    problem = _await_job(admin, BACKUP, problem_before)
    if not (problem and any(row.reason_code == BACKUP_NOT_TAKEN for row in _local_jobs(admin))):
        return problem
    if admin.config.shares_embedded:
        await_archive(admin, WAIT_S)
    _retry_jobs(admin.config)
    return _await_job(admin, BACKUP, problem)


def await_archive(admin: Admin, timeout_s: float) -> None:
    """Wait until the archive can be backed up. It may be restarting, or moving from a lost machine."""

    def require_archive() -> None:
        admin.disconnect()  # the node may have restarted
        require_current(admin)
        with existing_database(admin.config) as dsn:
            wait_until_archived(admin, dsn)
            refuse_refill(dsn)

    print("Waiting for the archive; if it was on a lost machine, that takes a minute or more")
    try:
        retry(admin.clock, require_archive, (ClusterError, StorageError), timeout_s, every_s=2)
    except (ClusterError, StorageError) as error:
        print(f"  Continuing without it: {error}")


def _await_job(
    admin: Admin, role: str, problem_before: str, is_done: Callable[[], bool] = lambda: True
) -> str:
    """Wait until a job has succeeded or failed, and return its problem or "".

    `problem_before` is what the job reported before it was retried. The status keeps showing that until the
    retry ends, so it counts only after RETRY_WAIT_S. A success counts only once `is_done` agrees.
    """
    started = time.monotonic()
    is_announced = False
    result = ""
    for _ in attempts(admin.clock, WAIT_S, POLL_INTERVAL_S):
        rows = _local_jobs(admin)
        problem = _problems(rows).get(role, "")
        may_be_stale = problem == problem_before and time.monotonic() - started <= RETRY_WAIT_S
        if problem and not may_be_stale:
            return problem
        # A periodic job reports its `last_success` in place of an endpoint.
        result = next((row.endpoint for row in rows if row.role == role), "")
        has_final_result = bool(result) and not result.endswith(CHECKING)
        if has_final_result and not problem and is_done():
            return ""
        if not is_announced:
            print(f"Waiting for {JOBS[role]}")
            is_announced = True
    advice = "watch `cs-cluster status` on the server."
    if result.removesuffix(CHECKING):  # a large game takes longer to verify and copy
        print(f"{JOBS[role].capitalize()} is still being checked; {advice}")
        return ""
    return f"{JOBS[role].capitalize()} is not there yet; {advice}"


def _local_jobs(admin: Admin) -> list[ProcessStatus]:
    if (status := try_status(admin)) is None:
        return []
    nodes = {node.name for node in admin.config.host_nodes}
    return [row for row in status.processes if row.role in JOBS and row.node in nodes]


def _problems(jobs: list[ProcessStatus]) -> dict[str, str]:
    return {row.role: row.reason for row in jobs if row.state in SETTLED and row.reason}


def _address(config: ClusterConfig) -> str:
    return f": {config.https.origin}/" if config.https.domain else "."
