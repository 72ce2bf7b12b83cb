"""Finds the other clusters of this machine that use a port, for messages about ports that are taken."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from connserver.errors import ClusterError
from connserver.storage.lock import LOCK_FILE, holder, is_locked

if TYPE_CHECKING:
    import psutil


def neighbours(clusters: Path) -> dict[int, tuple[str, str]]:
    """The ports of the running clusters whose state is in this folder: port → name and the command `down`.

    Clusters of other accounts are left out.
    """
    import psutil

    found = {}
    for lock in clusters.glob(f"*/{LOCK_FILE}"):
        if not is_locked(lock):
            continue
        try:
            supervisor = holder(lock)
            down = f"`cs-cluster --cluster {shlex.quote(str(_file_of(supervisor)))} down`"
            for process in supervisor.children(recursive=True):
                for socket in process.net_connections("tcp"):
                    if socket.status == psutil.CONN_LISTEN:
                        found[socket.laddr.port] = lock.parent.name, down
        except (ClusterError, OSError, psutil.Error):
            continue
    return found


def _file_of(supervisor: psutil.Process) -> Path:
    """The cluster.toml with which a supervisor was started."""
    given = [word.removeprefix("--cluster=") for word in supervisor.cmdline() if word.endswith(".toml")]
    file = [*given, supervisor.environ().get("CS_CLUSTER") or "cluster.toml"][0]
    return Path(supervisor.cwd(), file)
