"""Crashes that are not in the log of a group are reported to each primary until one has committed them."""

from __future__ import annotations

import pytest

from connserver.cluster.activity_page import WorkerCrash
from connserver.cluster.admin_api.plugins import ReportCrash
from connserver.cluster.messages import AdminReply, AdminRequest
from connserver.protocol.records import convert
from gossip.routing.unreported_crashes import REPEAT_S
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, serving

GROUP = 0
CRASH = WorkerCrash(GROUP, (7, 8, 9), 1234)


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes that serve; the gossip process of n3 crashed together with a worker."""
    mesh = serving()
    mesh.kill("n3")
    mesh.hosts["n3"].disk.crashes.append(CRASH)
    mesh.run(1.0)
    return mesh


def reports_to(mesh: Mesh, name: str) -> list[AdminRequest]:
    """The reports that the worker of the group on this node has received since the last call."""
    got = mesh.hosts[name].inbox.pop(mesh.worker(name, GROUP).identity, [])
    found = [one for one in got if isinstance(one, AdminRequest)]
    assert {one.command for one in found} <= {ReportCrash.command.name}
    assert all(convert(one.arguments["death"], WorkerCrash).source == CRASH.source for one in found)
    return found


@pytest.mark.slow
def test_a_crash_is_reported_to_the_primary_and_its_note_kept_until_it_answers(mesh: Mesh) -> None:
    primary = mesh.route("n1", GROUP).node
    mesh.start("n3")
    mesh.run(1.0)
    asked = reports_to(mesh, primary)
    assert len(asked) == 2  # by its own gossip process, and by n3, which waits for the answer
    mesh.run(REPEAT_S / 2)
    assert not reports_to(mesh, primary) and mesh.hosts["n3"].disk.crashes == [CRASH]
    for one in asked:
        mesh.local(primary, mesh.worker(primary, GROUP).identity, AdminReply(one.number, {}, ""))
    mesh.run(2 * REPEAT_S)
    assert not reports_to(mesh, primary) and not mesh.hosts["n3"].disk.crashes


def test_a_report_without_an_answer_is_repeated(mesh: Mesh) -> None:
    primary = mesh.route("n1", GROUP).node
    mesh.start("n3")
    mesh.run(1.0)
    assert reports_to(mesh, primary)
    mesh.run(REPEAT_S + 1.0)
    assert reports_to(mesh, primary) and mesh.hosts["n3"].disk.crashes == [CRASH]


def test_the_next_primary_gets_the_report_though_the_reporting_node_is_down(mesh: Mesh) -> None:
    primary = mesh.route("n1", GROUP).node
    other = "n2" if primary == "n1" else "n1"
    mesh.start("n3")
    mesh.run(1.0)
    mesh.kill("n3")
    assert not reports_to(mesh, other)
    mesh.result(primary, "failover", group=GROUP, to=other)
    mesh.run(1.0)
    assert mesh.route(other, GROUP).node == other and len(reports_to(mesh, other)) == 1


def test_a_crash_after_the_group_has_moved_is_reported_to_its_new_primary() -> None:
    mesh = serving()
    before = mesh.route("n1", GROUP).node
    after = "n2" if before == "n1" else "n1"
    mesh.result(before, "failover", group=GROUP, to=after)
    mesh.run(1.0)
    mesh.hosts[before].running[GROUP] = CRASH.source  # an endless loop
    mesh.crash_worker(before, mesh.worker(before, GROUP).pid)
    mesh.run(1.0)
    assert len(reports_to(mesh, after)) == 2  # from both nodes
