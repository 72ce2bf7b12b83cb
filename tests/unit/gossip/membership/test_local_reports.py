"""Reports of local processes are dropped if they are not repeated; a hung gateway is recognised."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import GatewayReport, ProcessRecord, ProcessTable
from connserver.limits import REPORT_TIMEOUT_MS
from connserver.protocol.records import replace
from gossip.membership.local_reports import LocalReports
from gossip.workers.worker_processes import Urgency

SILENT_S = REPORT_TIMEOUT_MS / 1000
REPORT = GatewayReport("gw-n1-0", 4711, "127.0.0.1:9000", 3, 10)
ROW = ProcessRecord("n1", "gateway", "gw-n1-0", 4711, "ready", 0, "", "")


def supervise(reports: LocalReports, row: ProcessRecord, now: float) -> None:
    """The supervisor reports one process."""
    reports.table(ProcessTable("host", [row], {}), now)


@pytest.fixture
def silent() -> LocalReports:
    """The gateway does not report any more, and its process still runs."""
    reports = LocalReports(["n1"])
    assert reports.gateway(REPORT, 0.0) is Urgency.STATE
    supervise(reports, ROW, SILENT_S - 1)
    assert reports.hung_gateways() == [] and not reports.tick(SILENT_S - 0.1)
    assert reports.tick(SILENT_S)
    assert reports.gateways() == []
    return reports


def test_a_silent_gateway_whose_process_runs_hangs(silent: LocalReports) -> None:
    assert [row.pid for row in silent.hung_gateways()] == [4711]
    supervise(silent, ROW, SILENT_S + 1)
    assert [row.pid for row in silent.hung_gateways()] == [4711]


def test_a_gateway_that_reports_again_does_not_hang(silent: LocalReports) -> None:
    silent.gateway(REPORT, SILENT_S + 1)
    assert silent.hung_gateways() == [] and len(silent.gateways()) == 1


@pytest.mark.parametrize("changed", [{"state": "stopped", "pid": 0}, {"pid": 4712}])
def test_a_gateway_that_exited_or_was_replaced_does_not_hang(
    silent: LocalReports, changed: dict[str, object]
) -> None:
    supervise(silent, replace(ROW, **changed), SILENT_S + 1)  # type: ignore[arg-type]
    assert silent.hung_gateways() == []
    supervise(silent, ROW, SILENT_S + 2)
    assert silent.hung_gateways() == [], "that report was of another process"
