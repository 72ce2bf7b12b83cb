"""Distributes the tests among the pytest-xdist workers.

There is one worker per CPU core, and the slow suite adds two. Tests that start clusters often wait, and the
additional workers use that time. They run at a lower priority and never start a busy cluster, because more
busy clusters than cores would disturb each other.
"""

from __future__ import annotations

from xdist.scheduler import LoadGroupScheduling
from xdist.workermanage import WorkerController

from connserver.system import usable_cores

PROCESSORS = usable_cores()
ADDITIONAL = (f"gw{PROCESSORS}", f"gw{PROCESSORS + 1}")
"""The names of the additional workers."""
PRIORITY = 5
"""The increment of the additional workers' nice value."""
WITHOUT_CLUSTER = (
    "unit/", "scenarios/", "simulation/", "plugins/", "compatibility/test_programs.py",
    "console/test_server.py", "console/page/test_page.py",
)  # fmt: skip
QUIET = (
    "clients/", "install/", "integration/test_client", "integration/test_npm_package.py",
    "integration/test_bad_disks.py", "integration/test_gossip",
    "integration/test_archive", "integration/test_backup.py", "integration/test_reset.py",
    "integration/test_storage", "integration/test_two_clusters.py",
)  # fmt: skip
"""Tests whose clusters are mostly idle or serve only a few clients."""


def may_be_added(group: str) -> bool:
    """Return whether an additional worker may run a group, which is a file or the id of a single test."""
    return group.removeprefix("tests/").startswith((*WITHOUT_CLUSTER, *QUIET))


class Distribution(LoadGroupScheduling):
    """Assigns groups in test order, and gives the additional workers only those that `may_be_added`."""

    def _assign_work_unit(self, node: WorkerController) -> None:
        if node.gateway.id in ADDITIONAL:
            first = next(filter(may_be_added, self.workqueue), None)
            if first is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(first, last=False)
        super()._assign_work_unit(node)
