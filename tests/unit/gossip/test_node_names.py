"""Two processes with the name of one node, and nodes of releases without levels."""

from __future__ import annotations

from copy import deepcopy

import pytest

from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, everywhere, serving
from tests.unit.gossip.mesh_host import Host

TWO = "Two processes use the name n2: the one at n2 is the node, and the one at old is ignored."
TOLD = "This process is not serving, because the other nodes already know a different process as n2, at n2."


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes that serve."""
    mesh = serving()
    mesh.run(0.8)
    return mesh


def old_machine(mesh: Mesh, *, digest: str = "e" * 32) -> Host:
    """A machine that was n2 before, with its old state and, by default, its old cluster.toml."""
    old = mesh.add_machine("old", "n2")
    old.disk, old.digest = deepcopy(mesh.hosts["n2"].disk), digest
    return old


def attach(mesh: Mesh, name: str) -> None:
    """The workers of a node that was started again."""
    for group in range(mesh.groups):
        mesh.attach(name, group, round(mesh.now * 1000) + group)


def write(mesh: Mesh, payload: bytes) -> None:
    """The primary of each group commits this, and all replicas get it."""
    for group in range(mesh.groups):
        mesh.submit(mesh.route("n1", group).node, group, payload)
    mesh.run(0.5)
    for group in range(mesh.groups):
        assert all(payloads[-1] == payload for payloads in everywhere(mesh, group)), group


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("digest", "steps"),
    [("e" * 32, 5), ("e" * 32, 10), ("d" * 32, 10)],
    ids=["briefly", "old file", "same file"],
)
def test_an_old_machine_that_boots_again_changes_nothing(mesh: Mesh, digest: str, steps: int) -> None:
    old = old_machine(mesh, digest=digest)
    write(mesh, b"since then")
    known = [mesh.hosts[name].machine.membership.incarnation_of("n2") for name in mesh.names]
    mesh.start("old")
    for step in range(steps):
        mesh.run(0.5)
        write(mesh, b"step %d" % step)
        assert mesh.route_states("n1") == ["ready"] * 4
        assert [mesh.states(name) for name in mesh.names] == [dict.fromkeys(mesh.names, "alive")] * 3
    assert [mesh.hosts[name].machine.membership.incarnation_of("n2") for name in mesh.names] == known
    assert any(TWO in text for text in mesh.alerts("n1")) and any(TWO in text for text in mesh.alerts("n3"))
    assert any(TOLD in text for text in mesh.alerts("old")) and mesh.states("old")["n2"] == "refused"
    assert old.machine.records.own.record.refusal and not any(worker.grant for worker in old.workers.values())
    mesh.kill("old")
    mesh.run(2.5)
    assert [mesh.alerts(name) for name in mesh.names] == [[], [], []]


@pytest.mark.slow
def test_an_old_machine_is_not_the_node_either_while_the_new_one_is_down(mesh: Mesh) -> None:
    old_machine(mesh)
    write(mesh, b"since then")
    mesh.kill("n2")
    mesh.run(2.0)
    mesh.start("old")
    mesh.run(3.0)
    assert mesh.states("n1")["n2"] == "dead"
    mesh.start("n2")
    attach(mesh, "n2")
    mesh.run(3.0)
    write(mesh, b"all three")
    assert mesh.states("n1")["n2"] == "alive" and mesh.states("old")["n2"] == "refused"
    assert any(TWO in text for text in mesh.alerts("n1"))


def test_two_machines_of_one_node_start_at_the_same_moment(mesh: Mesh) -> None:
    old = old_machine(mesh)
    mesh.kill("n2")
    mesh.run(0.1)
    mesh.start("old", "n2")
    assert old.disk.incarnation == mesh.hosts["n2"].disk.incarnation
    attach(mesh, "n2")
    mesh.run(3.0)
    write(mesh, b"all three")
    assert any(TWO in text for text in mesh.alerts("n1")) and any(TOLD in text for text in mesh.alerts("old"))


@pytest.mark.slow
def test_a_restart_is_not_a_duplicate_node(mesh: Mesh) -> None:
    for _ in range(3):
        mesh.kill_gossip("n2")
        mesh.start("n2")
        for _ in range(20):
            mesh.run(0.1)
            assert not any("rocess" in text for name in mesh.names for text in mesh.alerts(name))
            assert mesh.states("n2")["n2"] == "alive"


def test_a_late_message_of_an_earlier_process_is_not_a_duplicate_node(mesh: Mesh) -> None:
    for _ in range(2):
        assert not mesh.hosts["n1"].machine.admits("n2", b"gossip:n2", mesh.now, published=False)
    for _ in range(20):
        mesh.run(0.1)
        assert mesh.alerts("n1") == []


def test_a_new_process_that_others_hear_first_is_not_a_duplicate_node(mesh: Mesh) -> None:
    mesh.kill_gossip("n2")
    mesh.cuts.add(("n2", "n1"))
    mesh.start("n2")
    announced = mesh.hosts["n2"].machine.identity.handshake.encode()
    for _ in range(20):
        assert not mesh.hosts["n1"].machine.admits("n2", announced, mesh.now, published=False)
        mesh.run(0.1)
        assert not any("rocess" in text for text in mesh.alerts("n1"))
    assert mesh.states("n1")["n2"] == "alive"


def test_a_node_that_announces_nothing_has_an_older_version(mesh: Mesh) -> None:
    machine = mesh.hosts["n1"].machine
    mesh.kill("n3")
    mesh.run(2.0)
    for _ in range(3):
        assert not machine.admits("n3", b"gossip:n3", mesh.now, published=True)
        mesh.run(0.2)
    assert any("Node n3 runs an older version of ConnServer" in text for text in mesh.alerts("n1"))
    mesh.run(2.0)
    assert mesh.states("n1")["n3"] == "dead", "refused ends when it is silent"
