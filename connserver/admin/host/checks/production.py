"""`cs-cluster check --production`: finds what is still set up for development, and says what is unknown."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import psutil

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.host.checks.check import CheckResult, ConfigFault, check_config
from connserver.admin.host.checks.memory import limit_advice
from connserver.admin.host.checks.ports import lost_address
from connserver.admin.host.checks.prerequisites import exposed_secrets, notifier_problem
from connserver.admin.host.checks.production_settings import (
    cores_advice,
    setting_advice,
    setting_faults,
    useful_groups,
)
from connserver.admin.host.checks.stored_state import unfinished_upgrade
from connserver.admin.host.rolling import try_status
from connserver.admin.operations import ignore
from connserver.admin.operator_log import OperatorLog
from connserver.admin.plugins.check import ProviderUse, plugin_problem
from connserver.admin.plugins.plugin_secrets import list_secrets
from connserver.config import is_one_machine
from connserver.config.groups import current_group_count
from connserver.config.positions import Positions
from connserver.config.reading import Problem
from connserver.errors import ClusterError
from connserver.storage.lock import LOCK_FILE, holder
from connserver.supervisor.interface.settings import read_settings
from connserver.telemetry.lines import timestamp
from connserver.util.text_file import decode_text

BACKUP_DAYS: Final = 7
AUDIT_ENTRIES: Final = 10_000


def check_production(admin: Admin, show: Callable[[str], None] = ignore) -> CheckResult:
    """Like `check_config`, but also return the `faults` and `advice` for a public server."""
    return _ProductionCheck(admin, check_config(admin, show)).run()


class _ProductionCheck:
    """Adds findings to the result of the ordinary check."""

    def __init__(self, admin: Admin, result: CheckResult) -> None:
        self._admin = admin
        self._config = config = admin.config
        self._result = result
        # `admin.locations` would create the folder, which commands take as a sign that game data exists.
        self._folder = config.local.state_dir / config.cluster.name
        self._status = try_status(admin) if self._folder.is_dir() else None

    def run(self) -> CheckResult:
        self._result.faults.extend(self._locate(setting_faults(self._config)))
        self._result.advice.extend(self._locate(setting_advice(self._config)))
        for check in (exposed_secrets, notifier_problem):
            if (note := check(self._config).note) in self._result.notes:
                self._result.notes.remove(note)
                self._add_fault(note)
        if (advice := limit_advice(self._config)) and advice not in self._result.notes:
            self._result.notes.append(advice)
        machines = len({node.host for node in self._config.nodes})
        cores = system.usable_cores()
        groups = current_group_count(self._config)
        useful = useful_groups(self._config.cluster.partition_groups, cores, machines)
        if advice := cores_advice(groups, useful, cores * machines, "cs-cluster group grow"):
            self._result.notes.append(advice)
        if unfinished := unfinished_upgrade(self._config):
            self._add_advice(unfinished)
        has_run_here = self._config.local.node is not None and self._folder.is_dir()
        if has_run_here and (problem := lost_address(self._config)):
            self._add_fault(problem)
        self._check_providers()
        self._check_running_cluster()
        self._check_backups()
        return self._result

    def _locate(self, problems: Iterable[Problem]) -> list[ConfigFault]:
        file = self._config.file
        positions = Positions(decode_text(file.read_bytes()))
        return [ConfigFault(file.name, positions.line(each.where, 0), each.message) for each in problems]

    def _add_fault(self, message: str, file: str = "") -> None:
        self._result.faults.append(ConfigFault(file or self._config.file.name, 0, message))

    def _add_advice(self, message: str) -> None:
        self._result.advice.append(ConfigFault(self._config.file.name, 0, message))

    def _check_providers(self) -> None:
        providers: list[ProviderUse] = []
        if self._config.plugins and (problem := plugin_problem(self._config, on_provider=providers.append)):
            self._add_fault(problem)
        for provider in providers:
            for setting in provider.development_settings:
                self._add_fault(f"{provider.title}: {setting}", provider.file)
        if readers := {name: provider for provider in providers for name in provider.secrets}:
            try:
                self._check_secrets(readers)
            except (ClusterError, psutil.Error) as error:
                names = (f"{name} (set in this shell)" if os.environ.get(name) else name for name in readers)
                self._add_advice(f"not checked: whether the cluster has {', '.join(names)}: {error}")

    def _check_secrets(self, readers: Mapping[str, ProviderUse]) -> None:
        if self._status is None:
            raise ClusterError("it is not running on this machine; start it, and check again")
        problems = {secret.name: secret.problem for secret in list_secrets(self._admin).secrets}
        for name, provider in readers.items():
            remedy = f"run `cs-cluster secret set {name}`"
            if name in problems:
                if problems[name]:
                    self._add_fault(f"{provider.title}: {problems[name]}", provider.file)
            # Workers have the supervisor's environment, not this command's.
            elif not holder(self._folder / LOCK_FILE).environ().get(name):
                self._add_fault(f"{provider.title}: the secret {name} is not set; {remedy}", provider.file)
            elif not is_one_machine(self._config.nodes):
                self._add_advice(f"not checked: whether other machines have the variable {name}; {remedy}")

    def _check_running_cluster(self) -> None:
        if self._status is None:
            return
        running = read_settings(self._folder).values()
        if any(node.local.open_login for node in running):
            self._add_fault("`cs-cluster dev` runs this cluster, and admits anyone; use `cs-cluster up`")
        elif {fault for node in running for fault in setting_faults(node)} - {*setting_faults(self._config)}:
            self._add_fault("the cluster still runs with development settings; run `cs-cluster apply`")
        for alert in self._status.alerts:
            self._add_advice(f"alert {alert.name}: {alert.text}")

    def _check_backups(self) -> None:
        if self._config.backup.every_hours:
            return  # the alert backup-failed watches over these
        entries = []
        if self._folder.is_dir():
            entries = OperatorLog(self._admin.locations.log_file("operators"), "").newest(AUDIT_ENTRIES)
        since = timestamp(time.time() - BACKUP_DAYS * 86_400)
        if not any(
            row["operation"] == "backup" and not row["error"] and row["time"] > since for row in entries
        ):
            self._add_advice(
                f"this machine has recorded no backup in {BACKUP_DAYS} days; remove every_hours = 0"
            )
