"""`cs-cluster` with processes that do nothing, for tests of the supervisor."""

from __future__ import annotations

import os

from connserver.admin.host import detached
from connserver.cli import main
from connserver.supervisor import shell

if __name__ == "__main__":
    detached.PROGRAM = "fake_cluster"  # type: ignore[misc]
    shell.MODULES.clear()
    shell.MODULES.update(dict.fromkeys(("storage", "gossip", "worker", "gateway"), "fake_role"))
    if os.environ["FAKE_FORKING"] == "0":
        shell.can_fork = lambda: False
    main()
