"""`cs-cluster group grow`: its default, its checks, and its repetition."""

import json
from collections import Counter
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from connserver.admin.nodes import group_ports
from connserver.admin.nodes.groups import groups_after_split
from connserver.cli import groups as commands
from connserver.cluster.admin_api.status import NodeUsage, OperationStatus, WorkerUsage
from connserver.cluster.feature_levels import KNOWN
from connserver.config import ClusterConfig, NodeConfig
from connserver.protocol.ids import Groups, even_groups
from tests.support.admin import FakeAdmin, VirtualClock, routing_table
from tests.support.status import NODES, cluster_status, group_status, node_status, route

MIB = 1 << 20


class Cluster(FakeAdmin):
    """Three nodes on one machine. A split lasts for five requests of `status`, and leaves its group on n1."""

    def __init__(self):
        super().__init__()
        self.clock = VirtualClock()
        self.layout = self.reserved = even_groups(1)
        self.nodes = [node_status(name, machine="n1") for name in NODES]
        self.moved = {}
        self.suggested = 4
        self.free_mb = 3000
        self.limit_mb = self.polls_left = self.failing_handoffs = self.interrupted_at = 0

    def answer(self, command, arguments):
        match command:
            case "status":
                return self._status()
            case "routes":
                rows = enumerate(self.layout.firsts)
                routes = [
                    route(at, first_partition=first, node=self.moved.get(at, "n1")) for at, first in rows
                ]
                return routing_table(routes)
            case "worker.usage":
                return WorkerUsage(300 * MIB, self.limit_mb * MIB, 0, 0, 0, {}, {}, groups=len(self.layout))
            case "node.usage":
                return NodeUsage(0, 0, 0, 0, self.free_mb * MIB, 8000 * MIB)
            case "worker.reserve":
                self.reserved, self.polls_left = Groups(tuple(arguments["firsts"])), 5
                if len(self.reserved) == self.interrupted_at:
                    raise KeyboardInterrupt
            case "failover":
                self.failing_handoffs -= 1
                if self.failing_handoffs < 0:
                    self.moved[arguments["group"]] = arguments["to"]
                return {"group": arguments["group"], "from": "n1", "view": 0}
        return {}

    def _status(self):
        self.polls_left -= 1
        if self.polls_left == 0:
            self.layout = self.reserved
        return cluster_status(
            level=KNOWN,
            nodes=self.nodes,
            groups=[group_status(group) for group in self.layout],
            operations=[OperationStatus("split", "group 0", 2, 4, "", "", "")] * (self.polls_left > 0),
            suggested_groups=self.suggested,
        )


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster()
    monkeypatch.setattr(commands, "admin", lambda context: cluster)
    return cluster


def grow(*words):
    return CliRunner().invoke(commands.group_command, ["grow", *words])


@pytest.mark.parametrize("failing_handoffs", [0, 2])
def test_the_groups_become_equal_and_are_spread(cluster, failing_handoffs):
    cluster.failing_handoffs = failing_handoffs
    growth = json.loads(grow("--yes", "--json").output)
    assert sorted(cluster.layout.firsts) == [*even_groups(4).firsts]
    assert Counter(growth["primaries"]) == {"n1": 2, "n2": 1, "n3": 1}
    again = grow().output
    assert "Nothing to split" in again and "nothing to move" in again


@pytest.mark.parametrize("words", [[], ["--dry-run", "--yes"]])
def test_nothing_is_split_without_consent(cluster, words):
    assert "From 1 to 8 groups, in 7 splits" in grow("8", *words).output
    assert len(cluster.reserved) == 1


@pytest.mark.parametrize("groups", [2, 3, 4])
def test_an_interrupted_command_can_be_repeated(cluster, groups):
    cluster.interrupted_at = groups
    assert "run `cs-cluster group grow 4` again" in grow("--yes").output
    assert "has 4 groups: n1 leads 2, n2 leads 1, n3 leads 1" in grow("--yes").output


def test_a_concurrent_split_does_not_lead_to_more_groups_than_were_approved(cluster, monkeypatch):
    def split_meanwhile(question, yes):
        cluster.layout = groups_after_split(cluster.layout, 0)

    monkeypatch.setattr(commands, "confirm", split_meanwhile)
    assert "Nothing to split" in grow("2").output
    assert len(cluster.layout) == 2


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"free_mb": 1600}, "needs about 870 MiB of memory for 9 more workers, and can spare 800 MiB"),
        ({"suggested": 0}, "name the number of groups"),
        ({"nodes": [node_status("n1"), node_status("n2", "dead")]}, "n2 is not running"),
    ],
)
def test_a_growth_that_could_not_finish_does_not_begin(cluster, change, message):
    vars(cluster).update(change)
    assert message in str(grow("--yes").exception)
    assert len(cluster.reserved) == 1


def test_nodes_on_their_own_machines_do_not_share_memory(cluster):
    cluster.free_mb = 1600
    cluster.nodes = [node_status(name, machine=name) for name in NODES]
    assert grow("--yes").exit_code == 0


@pytest.mark.parametrize(("limit_mb", "warns"), [(0, False), (512, False), (2048, True)])
def test_a_memory_limit_that_no_longer_protects_is_named(cluster, limit_mb, warns):
    cluster.limit_mb = limit_mb
    assert ("`worker_memory_mb = 448`" in grow("--dry-run").output) == warns


@pytest.mark.parametrize(
    ("outcome", "message"),
    [
        (ConnectionRefusedError, ""),
        (TimeoutError, "in the firewall"),
        (None, "stop the program that uses it"),
    ],
)
def test_the_new_ports_must_be_free_and_reachable(cluster, monkeypatch, outcome, message):
    cluster.config = ClusterConfig(nodes=tuple(NodeConfig(name=name, host=f"{name}.test") for name in NODES))
    monkeypatch.setattr(group_ports, "RESOLVER", Mock(connect=Mock(side_effect=outcome)))
    assert message in str(grow("--yes").exception)
    assert len(cluster.reserved) == (1 if message else 4)
