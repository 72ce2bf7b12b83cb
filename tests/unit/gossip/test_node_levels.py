"""Nodes with different versions: what they use during an upgrade, and which are refused afterwards."""

from __future__ import annotations

import pytest

from connserver.cluster.feature_levels import OLDEST
from connserver.cluster.messages import GatewayAdvice, GatewayReport, Heartbeat
from connserver.protocol.records import replace
from tests.unit.gossip.mesh import Mesh, serving

OLD, NEWER = OLDEST.value, OLDEST + 1
"""Levels that the versions 1 and 2 know."""


def restart(mesh: Mesh, name: str, version: str, level: int) -> None:
    """Start a node with another version, and wait until it serves."""
    mesh.kill(name)
    mesh.hosts[name].version, mesh.hosts[name].level = version, level
    mesh.run(1.0)
    mesh.start(name)
    for group in range(mesh.groups):
        mesh.attach(name, group, round(mesh.now * 1000) + group)
    mesh.run(1.0)


def write(mesh: Mesh, payload: bytes) -> None:
    """All replicas that take part get this."""
    mesh.submit(mesh.route("n1", 0).node, 0, payload)
    mesh.run(0.5)


def levels(mesh: Mesh) -> list[tuple[int, int]]:
    """What each node has stored, and what its replicas may write."""
    return [(host.disk.level, host.log.host.level) for host in mesh.hosts.values() if host.logs]


@pytest.fixture
def mesh() -> Mesh:
    """Three nodes that serve."""
    return serving()


@pytest.mark.slow
def test_an_upgrade_can_be_finished_once_all_know_the_new_level(mesh: Mesh) -> None:
    for upgraded, name in enumerate(mesh.names, 1):
        restart(mesh, name, "2", NEWER)
        write(mesh, name.encode())
        assert [mesh.payloads(each, 0)[-1] for each in mesh.names] == [name.encode()] * 3
        assert levels(mesh) == [(OLD, OLD)] * 3 and mesh.alerts("n1") == []
        if upgraded < 3:
            error = mesh.error("n1", "upgrade.finish")
            assert "node n3 runs version 1" in error and "node n1 " not in error
    mesh.local("n2", b"gateway:gw:ab", GatewayReport("gw", 1, "h:1", 0, 0, level=OLD, release="1"))
    mesh.run(1.5)
    assert "gateway gw runs version 1" in mesh.error("n1", "upgrade.finish")
    assert not [one for one in mesh.got("n2", b"gateway:gw:ab") if one.leave]
    mesh.local("n2", b"gateway:gw:ab", GatewayReport("gw", 1, "h:1", 0, 0, level=NEWER, release="2"))
    mesh.kill("n3")
    mesh.run(2.0)
    assert mesh.result("n1", "upgrade.finish") == {"level": NEWER, "before": OLD}
    mesh.run(0.5)
    assert levels(mesh) == [(NEWER, NEWER)] * 2
    restart(mesh, "n3", "2", NEWER)
    assert levels(mesh) == [(NEWER, NEWER)] * 3
    assert all(mesh.role(name, worker).level == NEWER for name, worker in workers(mesh))


def workers(mesh: Mesh) -> list[tuple[str, bytes]]:
    """The node and the identity of each worker."""
    return [(name, worker) for name in mesh.names for worker in mesh.hosts[name].workers]


@pytest.mark.slow
def test_a_process_below_the_active_feature_level_is_refused_by_name_and_version(mesh: Mesh) -> None:
    for name in mesh.names:
        restart(mesh, name, "2", NEWER)
    mesh.kill("n3")
    mesh.result("n1", "upgrade.finish")
    mesh.hosts["n3"].version, mesh.hosts["n3"].level = "1", OLD
    mesh.run(2.0)
    mesh.start("n3")  # it was away, and its disk has the level before
    mesh.run(1.0)
    assert any("Node n3 runs version 1 of ConnServer, which is too old" in text for text in mesh.alerts("n1"))
    assert any("node n1 refuses it. Install version 2 here" in text for text in mesh.alerts("n3"))
    assert mesh.states("n1")["n3"] == "refused" and mesh.route_states("n1") == ["ready"] * 4
    write(mesh, b"without n3")
    assert b"without n3" in mesh.payloads("n1", 0) and b"without n3" not in mesh.payloads("n3", 0)
    mesh.local("n1", b"gateway:gw:ab", GatewayReport("gw", 1, "h:1", 0, 0, level=OLD, release="1"))
    advice = mesh.got("n1", b"gateway:gw:ab")[-1]
    assert isinstance(advice, GatewayAdvice) and "too old" in advice.leave and advice.at_once


def test_a_new_cluster_starts_with_the_highest_level_that_all_know() -> None:
    for known in ((NEWER, NEWER, NEWER), (NEWER, OLD, NEWER)):
        mesh = Mesh()
        for host, level in zip(mesh.hosts.values(), known, strict=True):
            host.level = level
        mesh.start()
        mesh.run(2.0)
        assert levels(mesh) == [(min(known), min(known))] * 3


@pytest.mark.slow
def test_a_node_learns_the_level_with_the_placement(monkeypatch: pytest.MonkeyPatch) -> None:
    mesh = Mesh()
    for host in mesh.hosts.values():
        host.level = NEWER
    mesh.start(*mesh.names)
    mesh.run(1.0)
    mesh.kill("n3")
    mesh.hosts["n3"].disk.placement, mesh.hosts["n3"].disk.level = None, OLD
    give = mesh._give

    def give_outdated(host, how, peer, message) -> None:
        give(host, how, peer, replace(message, level=OLD) if isinstance(message, Heartbeat) else message)

    monkeypatch.setattr(mesh, "_give", give_outdated)
    mesh.start("n3")
    mesh.run(2.0)
    assert levels(mesh) == [(NEWER, NEWER)] * 3
