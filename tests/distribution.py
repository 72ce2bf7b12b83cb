"""Distributes the tests to the processes of pytest-xdist.

There is a process for each core, and two more in the slow suite. Tests that start clusters wait often, so the
additional processes use that time for other tests. They have a lower priority and start no busy cluster: if
there are more of those than cores, they disturb each other.
"""

from __future__ import annotations

from xdist.scheduler import LoadGroupScheduling
from xdist.workermanage import WorkerController

from connserver.system import usable_cores

PROCESSORS = usable_cores()
ADDITIONAL = (f"gw{PROCESSORS}", f"gw{PROCESSORS + 1}")
"""The names of the additional processes."""
PRIORITY = 5
"""What is added to their nice value."""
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
"""Their clusters have little to do: they wait most of the time, or serve a few clients."""


def may_be_added(group: str) -> bool:
    """Whether an additional process may run these tests. `group`: a file, or the id of a single test."""
    return group.removeprefix("tests/").startswith((*WITHOUT_CLUSTER, *QUIET))


class Distribution(LoadGroupScheduling):
    """Gives groups to the processes in the order of the tests, and to the additional ones only some."""

    def _assign_work_unit(self, node: WorkerController) -> None:
        if node.gateway.id in ADDITIONAL:
            first = next(filter(may_be_added, self.workqueue), None)
            if first is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(first, last=False)
        super()._assign_work_unit(node)
