"""Distributes the tests among the pytest-xdist workers.

There is one worker per CPU core, and the slow suite adds two. Tests that start clusters often wait, and the
additional workers use that time. They run at a lower priority and never start a busy cluster, because more
busy clusters than cores would disturb each other.

Each worker first takes the tests that suit it best. Busy clusters then finish early instead of forming a
tail, and throughout the run one worker has computation to do while the clusters of the others wait.
"""

from __future__ import annotations

from enum import Enum, auto

from xdist.scheduler import LoadGroupScheduling
from xdist.workermanage import WorkerController

from connserver.system import usable_cores


class Load(Enum):
    """What a group of tests runs, in the order that the regular workers prefer."""

    BUSY_CLUSTER = auto()
    QUIET_CLUSTER = auto()
    NO_CLUSTER = auto()


PROCESSORS = usable_cores()
ADDITIONAL = {
    f"gw{PROCESSORS}": (Load.QUIET_CLUSTER, Load.NO_CLUSTER),
    f"gw{PROCESSORS + 1}": (Load.NO_CLUSTER, Load.QUIET_CLUSTER),
}
"""The names of the additional workers, and the loads that each accepts, in order of preference."""
PRIORITY = 5
"""The increment of the additional workers' nice value."""
WITHOUT_CLUSTER = (
    "unit/", "scenarios/", "simulation/", "plugins/", "compatibility/test_programs.py",
    "console/test_server.py", "console/page/test_page.py",
)  # fmt: skip
QUIET = (
    "clients/test_", "install/", "integration/test_client", "integration/test_npm_package.py",
    "integration/test_bad_disks.py", "integration/test_gossip",
    "integration/test_archive", "integration/test_backup.py", "integration/test_reset.py",
    "integration/test_storage", "integration/test_two_clusters.py",
)  # fmt: skip
"""Tests whose clusters are mostly idle or serve only a few clients."""


def load_of(group: str) -> Load:
    """Classify a group, which is a file or the id of a single test."""
    name = group.removeprefix("tests/")
    if name.startswith(WITHOUT_CLUSTER):
        return Load.NO_CLUSTER
    return Load.QUIET_CLUSTER if name.startswith(QUIET) else Load.BUSY_CLUSTER


class Distribution(LoadGroupScheduling):
    """Gives a worker the first group, in test order, of the load that it prefers."""

    def _assign_work_unit(self, node: WorkerController) -> None:
        assigned = self.assigned_work.get(node, {})
        for group in [group for group, tests in assigned.items() if all(tests.values())]:
            del assigned[group]  # xdist would count its tests again after every test
        for load in ADDITIONAL.get(node.gateway.id, tuple(Load)):
            if first := next((group for group in self.workqueue if load_of(group) is load), None):
                self.workqueue.move_to_end(first, last=False)
                super()._assign_work_unit(node)
                return
        node.shutdown()
