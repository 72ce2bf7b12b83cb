"""Every node shows the load of groups and gateways, and the remedy that suits their machines."""

import pytest

from connserver.cluster.messages import GatewayReport, ProcessRecord, ProcessTable
from gossip.consensus.replica_state import ReplicaTiming
from gossip.routing.checks import Probes
from tests.unit.gossip.mesh import Mesh

BUSY = {"busy_percent": 80, "is_busy": True}
ALL = "n1 n2 n3"


class Cluster(Mesh):
    """Two groups on three machines. Those in `full` have hardly any idle time."""

    def __init__(self, cores, full=""):
        super().__init__(groups=2)
        self.cores, self.full = cores, full
        self.log_timing = ReplicaTiming(tick_ms=100, heartbeat_ms=500, suspicion_ms=2000)
        self.start()
        self.run(1.0)
        self.attach_all()
        self.run(2.0)

    def surroundings(self, host):
        idle_cores = 0.1 if host.name in self.full else 1.0
        return self, Probes(idle_cpu_s=lambda: idle_cores * self.now, cores=self.cores)

    def play(self, worker, gateway):
        """Let n1's primary and gateway report these fields, and return n3's alerts."""
        for _ in range(14):
            for node in self.names:
                rows = [
                    ProcessRecord(node, role, role, 70, "ready", 0, "", "") for role in ("supervisor", "gw")
                ]
                self.local(node, b"supervisor:7", ProcessTable(node, rows, {}))
            self.local("n1", b"gateway:gw:ab", GatewayReport("gw", 70, "", 0, 0, **gateway))
            self.report("n1", self.worker("n1", 0).identity, 0, 0, **worker)
            self.run(1.0)
        return self.alerts("n3")


def test_status_has_the_load_of_other_nodes():
    cluster = Cluster(8)
    assert not cluster.play({"busy_percent": 40}, {"busy_percent": 20})
    status = cluster.result("n3", "status")
    assert [row["busy_percent"] for row in (*status["groups"], *status["gateways"])] == [40, None, 20]
    assert cluster.result("n3", "status", verbose=True)["suggested_groups"] == 8


@pytest.mark.parametrize(
    ("cores", "full", "worker", "gateway", "remedy"),
    [
        (8, "", BUSY, {}, "`cs-cluster group grow`"),
        (8, "n1", BUSY, {}, "`cs-cluster group grow`"),
        (2, "", BUSY, {}, "`cs-cluster group split 0`"),
        (8, ALL, BUSY, {}, "`cs-cluster user limit COUNT`"),
        (1, "", BUSY, {}, "`cs-cluster user limit COUNT`"),  # a container on an idle host
        (8, "", {**BUSY, "hot_spot": "zone"}, {}, "One zone causes most of the load, so a split would not"),
        (8, "", {"slow": [{"method": "tick"}]}, {}, "with tick. Do less work"),
        (8, "", {"backlogs": ["logins"]}, {}, "The game is full"),
        (8, "", {}, BUSY, "`cs-cluster gateway add"),
        (8, ALL, {}, BUSY, "`cs-cluster user limit COUNT`"),
    ],
)
def test_the_alert_names_what_helps(cores, full, worker, gateway, remedy):
    (alert,) = Cluster(cores, full).play(worker, gateway)
    assert remedy in alert


def test_a_full_machine_that_leads_all_groups_needs_no_split():
    cluster = Cluster(8, "n1")
    cluster.result("n2", "failover", group=1, to="n1")
    (alert,) = cluster.play(BUSY, {})
    assert "`cs-cluster balance`" in alert
