"""Plans a deployment to a single machine."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from connserver.admin.deploy.backup_source import BackupSource
from connserver.admin.deploy.plan import Plan, plan_machine, read_release
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import survey
from connserver.config import ClusterConfig
from connserver.config.editing import with_values


def plan_deployment(
    config: ClusterConfig,
    server: Server,
    backup: BackupSource | None,
    *,
    force: bool,
    show: Callable[[str], None],
) -> Plan:
    """Survey a single machine, and plan its part. Raises ClusterError."""
    return plan_machine(read_release(config, show), survey(server, config.cluster.name), backup, force=force)


def decline_offsite_copy(file: Path) -> None:
    """Write the choice that `deploy --yes` requires, unless the settings are missing or have made one."""
    if file.exists() and "copy_to" not in (text := file.read_text()):
        file.write_text(with_values(text, "backup", {"copy_to": ""}))
