"""Alerts about machines and the network between them, with real gossip processes in network namespaces."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration import gossip_cluster
from tests.integration.gossip_cluster import Cluster, cluster
from tests.support.network import Network, possible

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not possible(), reason="needs root and network namespaces"),
]

NODES = ("n1", "n2", "n3", "n4")
OLD = "old"
"""A machine that was n4 before."""
ENTER = """
import ctypes, json, os, sys
from connserver.config import load_cluster
from pathlib import Path
given = json.loads(sys.argv[1])
host = load_cluster(Path(given["file"]), environ={{}}).node(given["node"]).host
space = os.open("/run/netns/" + {spaces!r}[host], os.O_RDONLY)
if ctypes.CDLL(None, use_errno=True).setns(space, 0x40000000):
    raise OSError(ctypes.get_errno(), "cannot enter " + host)
os.close(space)
"""


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    """Each gossip process runs in the namespace that has the address of its node."""
    created = Network(NODES, cuttable=True)
    try:
        created.add(OLD)
        spaces = {created.address(name): created.inside(name)[-1] for name in (*NODES, OLD)}
        monkeypatch.setattr(gossip_cluster, "CHILD", ENTER.format(spaces=spaces) + gossip_cluster.CHILD)
        yield created
    finally:
        created.close()


def alerts(status: Any) -> set[tuple[str, str]]:
    return {(row["name"], row["about"]) for row in status["alerts"]}


def attach_placed(demo: Cluster) -> None:
    """Attach a worker for each replica."""
    for group in range(len(NODES)):
        for step in range(3):
            demo.worker(NODES[(group + step) % len(NODES)], group)


def test_a_replaced_machine_and_a_group_between_two_cut_links_raise_alerts(network: Network) -> None:
    hosts = {name: network.address(name) for name in NODES}
    with (
        cluster(len(NODES), len(NODES), hosts) as demo,
        cluster(len(NODES), len(NODES), {**hosts, "n4": network.address(OLD)}) as old,
    ):
        demo.start()
        attach_placed(demo)
        demo.routes_when("n1", lambda table: [entry.state for entry in table.values()] == ["ready"] * 4)

        shutil.copytree(demo.locations.node_dir("n4"), old.locations.node_dir("n4"), dirs_exist_ok=True)
        old.start("n4")
        for one, name in ((demo, "n1"), (old, "n4")):
            one.status_when(name, lambda status: ("node-twice", "node:n4") in alerts(status))
        old.kill_node("n4")
        demo.status_when("n1", lambda status: not alerts(status))

        for one, other in (("n1", "n3"), ("n2", "n4")):
            network.cut(one, other)
            network.cut(other, one)
        # group 2 is on n3, and has copies on n4 and n1
        demo.status_when("n1", lambda status: ("group-unreached", "group:2") in alerts(status))
        network.heal_all()
        demo.status_when("n1", lambda status: not alerts(status))
