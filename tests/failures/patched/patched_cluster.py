"""`cs-cluster` with a known bug in its workers (tests/failures/controls.py), or with patched gossip processes
(tests/failures/tampering.py)."""

from __future__ import annotations

import os

from connserver.admin.host import detached
from connserver.cli import main
from connserver.supervisor import shell

if __name__ == "__main__":
    detached.PROGRAM = "patched_cluster"  # type: ignore[misc]
    if "FAILURES_CONTROL" in os.environ:
        shell.MODULES["worker"] = "patched_worker"
    if "FAILURES_WRONG" in os.environ:
        shell.MODULES["gossip"] = "patched_gossip"
    main()
