"""Three real gossip processes: what depends on signals, files and sockets.

`tests/unit/gossip` has everything else with the same nodes in one process, and `tests/failures` with whole
clusters.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import zmq

from connserver.cluster.messages import AdminReply, AdminRequest
from tests.integration.gossip_cluster import DEADLINE_S, BlockingPipe, Cluster, Table, Worker, cluster

pytestmark = pytest.mark.integration


def all_ready(table: Table) -> bool:
    return [entry.state for entry in table.values()] == ["ready"] * 3


def serves_nothing(node: str, table: Table) -> bool:
    return node not in [entry.node for entry in table.values()]


@pytest.fixture
def demo() -> Iterator[Cluster]:
    """Three nodes, each with a worker for each of three groups."""
    with cluster() as started:
        started.start()
        started.attach_all()
        for name in started.names:
            started.routes_when(name, all_ready)
        yield started


def test_a_graceful_stop_is_not_a_failure(demo: Cluster) -> None:
    process = demo.children["n3"].process
    process.send_signal(signal.SIGTERM)
    assert process.wait(DEADLINE_S) == 0
    table = demo.routes_when("n1", lambda table: all_ready(table) and serves_nothing("n3", table))
    assert table[2].node != "n3" and demo.states("n1")["n3"] == "stopped"
    demo.status_when("n1", lambda status: [row["name"] for row in status["alerts"]] == ["node-stopped"])


def test_a_second_process_on_the_same_folder_is_refused(demo: Cluster) -> None:
    with pytest.raises(AssertionError, match="another gossip process of this node is running"):
        demo.start("n1")
    assert demo.children["n1"].process.wait(DEADLINE_S) == 1
    assert demo.states("n2")["n1"] == "alive"


def test_invalid_messages_are_ignored(demo: Cluster) -> None:
    peer = demo.peer("n1", b"gossip:n2")
    pipe = BlockingPipe(demo.locations.gossip_pipe("n1"), b"worker:0:1")
    keyed_by_list = b"\x01\x92\x29\x81\x91\x01\x02"
    for junk in (b"", b"\x01", b"\x01\x91\xce\xff\xff\xff\xff", keyed_by_list, os.urandom(4096)):
        assert peer.socket.poll(int(DEADLINE_S * 1000), zmq.POLLOUT)
        peer.socket.send_multipart([junk])
        peer.socket.send_multipart([junk, junk])
        peer.socket.send_multipart([junk, junk, junk, junk])
        pipe.send(junk)
    pipe.close()
    peer.say(AdminRequest(1, "routes", {}))
    assert len(peer.hear(AdminReply).result["routes"]) == 3
    assert demo.children["n1"].process.poll() is None


def test_wrong_workers_wrong_placements_and_lost_disks_raise_alerts() -> None:
    def are(*names: str) -> Callable[[Any], bool]:
        return lambda status: set(names) <= {row["name"] for row in status["alerts"]}

    with cluster(nodes=4) as created:
        created.start("n1", "n2", "n4")
        created.status_when("n2", are("placement-waits"))
        created.start("n3")
        created.worker("n1", 0)
        second = Worker(created, "n1", 0)
        created.workers.append(second)
        second.say(second.model.hello())
        created.status_when("n2", are("process-waits", "group-starting"))
        created.kill_node("n4")
        created.start("n4", file=created.write("other.toml", groups=5))
        created.status_when("n4", are("placement-differs"))
        created.status_when("n1", are("node-refused"))
        for lost in ("n1", "n2"):
            created.kill_node(lost)
            shutil.rmtree(created.locations.node_dir(lost))
        created.start("n1", "n2")
        created.status_when("n3", are("group-log"))
