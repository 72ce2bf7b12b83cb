"""What gossip processes answer to the reports of their gateways, in a whole cluster."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import GatewayAdvice, GatewayReport
from tests.unit.gossip.mesh import Mesh, serving

ALL = (0, 1, 2, 3)


def advice(mesh: Mesh, node: str, missing: Collection[int] = (), problem: str = "") -> str:
    """The answer to a report of the node's gateway."""
    name = f"gw-{node}-0"
    identity = b"gateway:%s:ab" % name.encode()
    report = GatewayReport(name, 70, "127.0.0.1:9000", 0, 0, [*missing], problem, level=KNOWN)
    mesh.local(node, identity, report)
    answer = mesh.got(node, identity)[-1]
    assert isinstance(answer, GatewayAdvice)
    return answer.leave


@pytest.mark.slow
def test_a_gateway_is_compared_with_those_of_nodes_that_its_own_does_not_reach() -> None:
    mesh = serving()
    mesh.cuts = {("n1", "n3"), ("n3", "n1")}
    mesh.run(3.0)
    for _ in range(2):
        answers = [advice(mesh, "n1"), advice(mesh, "n2", [0]), advice(mesh, "n3", [0])]
        mesh.run(3.0)
    assert not answers[0] and "partition groups 0" in answers[1] and "partition groups 0" in answers[2]
    mesh.cuts.clear()
    advice(mesh, "n1", [0])
    mesh.run(3.0)
    assert not advice(mesh, "n3", [0]), "the group is reached from nowhere"


def test_a_gateway_leaves_at_once_if_the_link_to_a_primary_is_cut() -> None:
    mesh = serving()
    for name in mesh.names:
        advice(mesh, name)
    mesh.cuts = {("n1", "n2"), ("n2", "n1")}
    found = set()
    for _ in range(25):
        mesh.run(0.1)
        found |= {(name, reason) for name in mesh.names if (reason := advice(mesh, name))}
    assert [name for name, _ in found] == ["n2"], "n1 reaches all primaries, once those of n2 have moved"
    assert mesh.got("n2", b"gateway:gw-n2-0:ab")[-1].at_once


def test_a_gateway_of_an_isolated_node_must_leave() -> None:
    mesh = serving()
    mesh.cuts = {way for one in ("n1", "n2") for way in ((one, "n3"), ("n3", one))}
    mesh.run(3.0)
    assert "cut off from the majority" in advice(mesh, "n3", ALL) and not advice(mesh, "n1")
    mesh.cuts.clear()
    mesh.run(3.0)
    assert not advice(mesh, "n3")


@pytest.mark.slow
def test_a_fourth_node_with_an_old_configuration_knows_no_worker() -> None:
    """So its gateway reaches none: it ignores the routes of all others."""
    mesh = Mesh(("n1", "n2", "n3", "n4"))
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    mesh.run(1.0)
    mesh.kill("n4")
    mesh.run(3.0)
    mesh.hosts["n4"].digest = "e" * 32
    mesh.start("n4")
    mesh.attach_all()
    mesh.run(3.0)
    assert mesh.route_states("n1") == ["ready"] * 4
    assert mesh.route_states("n4") == ["unavailable"] * 4
    assert "refuse each other" in advice(mesh, "n4", ALL)
    assert {table.digest for table in mesh.hosts["n4"].routes} >= {"e" * 32}


def test_a_gateway_that_refuses_clients_is_an_alert_on_all_nodes() -> None:
    mesh = serving(groups=1)
    advice(mesh, "n3", [0], "a broken link")
    assert not mesh.alerts("n1"), "it can be about to exit"
    mesh.run(4.0)
    assert any("Gateway gw-n3-0 is refusing clients" in text for text in mesh.alerts("n1"))
    advice(mesh, "n3")
    mesh.run(3.0)
    assert not mesh.alerts("n1")


@pytest.mark.slow
def test_a_page_that_gateways_refuse_is_one_alert() -> None:
    mesh = serving()
    text = 'Pages from https://play.example may not connect to this gateway. If they are yours, add "…".'
    for node, refused in (("n1", [text]), ("n2", [text]), ("n3", [])):
        name = f"gw-{node}-0"
        report = GatewayReport(name, 70, "127.0.0.1:9000", 0, 0, [], "", refused)
        mesh.local(node, b"gateway:%s:ab" % name.encode(), report)
    mesh.run(1.5)
    assert mesh.alerts("n3") == [text]
    mesh.run(10.0)  # a gateway that is silent advises nothing
    assert text not in mesh.alerts("n3")


@pytest.mark.parametrize("rejecting", [("n1",), ("n1", "n2")])
def test_a_gateway_leaves_a_node_whose_firewall_rejects_connections(rejecting: tuple[str, ...]) -> None:
    mesh = serving()
    mesh.cuts = {way for one in ("n1", "n2") for way in ((one, "n3"), ("n3", one))}
    mesh.run(0.1)
    for name in rejecting:
        mesh.hosts["n3"].machine.refuses_connections(name)
    mesh.run(4.0)
    assert not advice(mesh, "n3", ALL), "their supervisors may still restart processes that have crashed"
    mesh.run(1.0)
    assert "cut off from the majority" in advice(mesh, "n3", ALL)
    mesh.cuts.clear()
    mesh.run(3.0)
    assert not advice(mesh, "n3")


@pytest.mark.parametrize("stopping", [("n1",), ("n1", "n2")])
def test_the_last_node_keeps_its_clients_if_no_quorum_can_run_without_it(stopping: tuple[str, ...]) -> None:
    mesh = serving()
    for name in stopping:
        mesh._perform(mesh.hosts[name], mesh.hosts[name].machine.stopping(mesh.now))
    mesh.deliver()
    mesh.kill("n1")
    mesh.kill("n2")
    mesh.run(6.0)
    assert not advice(mesh, "n3", ALL)
