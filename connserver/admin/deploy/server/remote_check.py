"""Checks `copy_to` from the server.

The test has the account and the environment variables of the running service. It follows the update, so that
an outage of the remote delays no urgent fix.
"""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.job.uploads import wants_increments
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.copies import is_copy
from connserver.admin.deploy.offsite import try_destination
from connserver.config import ClusterConfig, Locations, load_cluster
from connserver.errors import ClusterError, ConnServerError
from connserver.storage.lock import LOCK_FILE, holder
from connserver.util.accounts import acting_as
from connserver.util.quantities import counted

TIMEOUT_S: Final = 90


def refuse_existing_backups(config: ClusterConfig) -> None:
    """Raise ClusterError if the remote has backups of this game, because its owner may have lost a server."""
    if not (location := config.backup.copy_to):
        return
    print(f"Looking for earlier backups in {location}")
    try:
        names = RemoteCopy(config.backup, config.file.parent, pins_first_key=False).list_sizes(timeout_s=30)
    except ClusterError, subprocess.TimeoutExpired:  # the first backup reports that
        return
    if Catalog.of(names, config.cluster.name).fulls:
        raise ClusterError(
            f"{location} has backups of {config.cluster.name}, and this would start it without their data. "
            f"To continue that game, pass --from {location}; to start over, pass --force"
        )


def remote_problem(config: ClusterConfig) -> str:
    """Return why the service cannot use its remote, or ""."""
    if not config.backup.copy_to or is_copy(config):
        return ""
    print(f"Testing {config.backup.copy_to} from the server")
    locations = Locations(config)
    environment = None
    with suppress(ConnServerError, psutil.Error):  # the unit may set a proxy, or options of rclone
        environment = psutil.Process(holder(locations.cluster_dir / LOCK_FILE).pid).environ()
    command = ["/usr/bin/timeout", str(TIMEOUT_S), sys.executable, "-P", "-m", __name__, str(config.file)]
    with acting_as(locations.owner):
        result = subprocess.run(
            command, env=environment, stderr=subprocess.PIPE, encoding="utf-8", check=False
        )
    if not result.returncode:
        return ""
    reason = result.stderr.strip() or f"no answer within {TIMEOUT_S} s; check the remote and the firewall"
    return f"The server cannot copy backups to {config.backup.copy_to}: {reason}"


def main(config: ClusterConfig) -> None:
    """Test the remote, and say if it gets only full backups."""
    backup = config.backup
    remote = RemoteCopy(backup, config.file.parent, config)
    try_destination(remote)
    if not wants_increments(backup, remote.list_sizes(), config.cluster.name):
        remedy = "" if backup.continuous else "continuous = true and "
        print(
            f"Note: {backup.copy_to} gets only full backups, so a lost server loses up to "
            f"{counted(backup.every_hours, 'hour')} of play. To copy every change, set "
            f'{remedy}copy_mode = "continuous" under [backup], and deploy again.'
        )


if __name__ == "__main__":
    try:
        main(load_cluster(Path(sys.argv[1])))
    except (ConnServerError, OSError) as error:
        sys.exit(str(error))
