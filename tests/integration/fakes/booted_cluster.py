"""`cs-cluster` on a machine whose boot id is the content of the file BOOT_ID, which a test can reboot."""

from __future__ import annotations

import os
from pathlib import Path

from connserver.admin.host import detached
from connserver.cli import main as cli_main
from connserver.runtime.process import ProcessOptions
from connserver.supervisor import shell


def main(options: ProcessOptions) -> int:
    """Run a gossip process."""
    from gossip import daemon
    from gossip.wal import writer
    from gossip.workers import log_shell

    writer.IDLE_SYNC_S = 0.5
    log_shell.boot_id = Path(os.environ["BOOT_ID"]).read_text  # type: ignore[assignment]
    return daemon.main(options)


if __name__ == "__main__":
    detached.PROGRAM = "booted_cluster"  # type: ignore[misc]
    shell.MODULES["gossip"] = "booted_cluster"
    cli_main()
