"""A gossip process that cannot start tells the other nodes why."""

from __future__ import annotations

import pytest

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Heartbeat, Sighting
from connserver.limits import FAILURE_CHARS, INCARNATION_LIMIT
from connserver.protocol.records import replace
from gossip.membership.membership import NodeState
from gossip.startup_failure import StartupFailure
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh

REASON = "/x holds the log of node n9 of cluster other: start it with its own --state-dir"


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes, of which the third is down."""
    made = Mesh()
    made.start()
    made.run(3.0)
    made.kill("n3")
    made.run(3.0)
    return made


def refused(mesh: Mesh, incarnation: int, raised: list[int]) -> StartupFailure:
    """A failed start of n3."""
    return StartupFailure(mesh._identity(mesh.hosts["n3"]), incarnation, REASON, raised.append)


def send_to(mesh: Mesh, name: str, failure: StartupFailure) -> None:
    """A node receives the next of its heartbeats."""
    heartbeat = decode(encode(failure.next()))
    mesh.perform(name, mesh.hosts[name].node.receive_published("n3", heartbeat, mesh.now))  # type: ignore[union-attr]


@pytest.mark.slow
def test_running_nodes_show_the_reason_until_the_node_starts(mesh: Mesh) -> None:
    raised: list[int] = []
    failure = refused(mesh, mesh.hosts["n3"].disk.incarnation + 1, raised)
    mesh.hosts["n3"].disk.incarnation += 1
    for name in ("n1", "n2"):
        send_to(mesh, name, failure)
        send_to(mesh, name, failure)
        mesh.run(3.0)
        assert f"Node n3 cannot start. Its gossip process reported: {REASON}." in mesh.alerts(name)
        assert mesh.hosts[name].node.membership.state("n3") is NodeState.STOPPED  # type: ignore[union-attr]
    mesh.start("n3")
    mesh.run(3.0)
    assert not any("cannot start" in text for text in mesh.alerts("n1")) and not raised
    for host in mesh.hosts.values():
        host.machine.check_invariants()


def test_a_failed_start_with_an_old_folder_raises_its_incarnation(
    mesh: Mesh,
) -> None:
    raised: list[int] = []
    failure = refused(mesh, 1, raised)
    known = mesh.hosts["n1"].node.membership  # type: ignore[union-attr]
    known.peers["n3"].incarnation = 7
    send_to(mesh, "n1", failure)
    assert not any("cannot start" in text for text in mesh.alerts("n1"))
    failure.receive(next_heartbeat(mesh, "n1"))
    failure.receive(next_heartbeat(mesh, "n1"))
    assert raised == [8], "stored once, before it is used"
    send_to(mesh, "n1", failure)
    mesh.run(1.0)
    assert any("cannot start" in text for text in mesh.alerts("n1"))


def test_heartbeats_of_other_clusters_do_not_raise_the_incarnation(mesh: Mesh) -> None:
    raised: list[int] = []
    failure = refused(mesh, 1, raised)
    good = next_heartbeat(mesh, "n1")
    later = replace(good, sightings=[Sighting("n3", 9, 1, "alive", False)])
    failure.receive(replace(later, cluster="other"))
    failure.receive(replace(later, digest="other"))
    failure.receive(replace(good, sightings=[Sighting("n3", INCARNATION_LIMIT - 1, 1, "alive", False)]))
    failure.receive(replace(good, sightings=[Sighting("n2", 9, 1, "alive", False)]))
    failure.receive("nonsense")
    assert (raised, failure.next().incarnation) == ([], 1)
    failure.receive(later)
    assert (raised, failure.next().incarnation) == ([10], 10)


def test_the_heartbeat_contains_only_the_reason(mesh: Mesh) -> None:
    failure = StartupFailure(mesh._identity(mesh.hosts["n3"]), 3, "x" * 2_000, lambda _: None)
    first, second = failure.next(), failure.next()
    assert (first.leaving, first.placement, first.sightings, first.records) == (True, "", [], [])
    assert (first.number, second.number) == (1, 2) and len(first.failure) == FAILURE_CHARS


def next_heartbeat(mesh: Mesh, name: str) -> Heartbeat:
    """The next heartbeat of a node."""
    node = mesh.hosts[name].node
    assert node is not None
    found = [
        effect.message
        for effect in node.stopping(mesh.now)
        if isinstance(getattr(effect, "message", 0), Heartbeat)
    ]
    return replace(found[-1], leaving=False)
