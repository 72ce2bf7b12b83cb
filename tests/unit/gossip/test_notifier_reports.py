"""Gossip spreads the reports of notifiers, and withdraws the ticket of one that cannot send."""

from connserver.cluster.admin_api.status import ReportNotifier
from connserver.cluster.messages import Notice, NotifierReport
from gossip.membership import local_reports
from tests.unit.gossip.mesh import Mesh, serving

NOTICES = [Notice("storage-down", 1, "critical", ["storage"])]


def exchange(mesh: Mesh, node: str) -> list[NotifierReport]:
    request = ReportNotifier(NotifierReport(node, 1, False, NOTICES))
    result = request.parse_result(mesh.result(node, request.command.name, **request.arguments()))
    return [report for report in result.reports if report.node != node]


def test_the_notices_of_a_dead_node_remain_without_a_quorum():
    mesh = serving()
    exchange(mesh, "n1")
    mesh.run(0.1)
    assert exchange(mesh, "n3") == [NotifierReport("n1", 1, False, NOTICES)]
    mesh.kill("n1")
    mesh.kill("n2")
    mesh.run(2.0)
    assert exchange(mesh, "n3") == [NotifierReport("n1", 0, False, NOTICES)]


def test_the_report_of_a_hung_notifier_expires(monkeypatch):
    monkeypatch.setattr(local_reports, "NOTIFIER_TIMEOUT_S", 1.0)
    mesh = serving()
    exchange(mesh, "n1")
    mesh.run(1.5)
    assert exchange(mesh, "n3") == []
