"""The alerts of the code, their table in the docs, the rules for Prometheus and the tests name the same."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from gossip.alerts.detection import STORAGE_ALERTS
from gossip.alerts.registry import AFTER_S, SEVERITIES
from gossip.metrics import ABOUT
from tests.support.monitoring import RULES

ROOT = Path(__file__).parents[2]

TOGETHER = "integration/test_alerts.py::test_each_cause_is_an_alert"
SILENT = "integration/test_alerts.py::test_silent_processes_are_alerts_until_they_continue"
MEMORY = "integration/test_alerts.py::test_a_worker_that_fills_up_is_an_alert_before_it_refuses_calls"
CUT = "failures/test_matrix.py::test_clients_are_served_while_nodes_cannot_reach_each_other"
DISK = "failures/test_full_disk.py::test_requests_are_refused_while_disks_are_full_and_run_once_afterwards"
PLACES = "integration/test_gossip.py::test_wrong_workers_wrong_placements_and_lost_disks_are_alerts"
NETWORK = (
    "integration/test_gossip_network.py::test_a_replaced_machine_and_a_group_between_two_cuts_are_alerts"
)

CAUSED = {
    "node-dead": SILENT,
    "node-isolated": CUT,
    "node-failed": "integration/test_bad_disks.py"
    "::test_a_log_of_another_node_or_cluster_is_refused_with_the_reason",
    "node-stopped": "integration/test_gossip.py::test_a_normal_stop_is_not_a_failure",
    "node-refused": PLACES,
    "node-twice": NETWORK,
    "node-unsupervised": SILENT,
    "node-log": DISK,
    "log-lines-lost": DISK,
    "disk-low": DISK,
    "memory-low": DISK,
    "clock-off": "failures/test_matrix_inside.py::test_a_wrong_clock_is_an_alert",
    "copies-behind": "integration/test_bad_disks.py"
    "::test_a_node_with_a_full_disk_hands_over_and_returns_when_there_is_space",
    "link-cut": CUT,
    "placement-waits": PLACES,
    "placement-differs": PLACES,
    "settings-differ": "unit/gossip/test_settings_change.py"
    "::test_edited_files_count_once_all_nodes_were_restarted_with_them",
    "settings-wait": "unit/gossip/test_settings_change.py"
    "::test_a_node_that_fails_with_new_settings_ends_it_and_is_the_first_to_get_others",
    "process-down": TOGETHER,
    "process-waits": PLACES,
    "gateway-silent": TOGETHER,
    "gateway-refuses": "failures/test_gateways.py"
    "::test_a_gateway_without_a_link_to_a_worker_leaves_its_clients_to_others",
    "group-unserved": SILENT,
    "group-starting": PLACES,
    "group-unreached": NETWORK,
    "group-moving": "unit/gossip/test_moving_groups.py::test_a_move_that_does_not_end_is_an_alert",
    "group-log": PLACES,
    "worker-filling": MEMORY,
    "worker-full": MEMORY,
    "object-damaged": TOGETHER,
    "calls-parked": "integration/test_cli.py::test_a_parked_call_succeeds_after_its_plugin_was_fixed",
    "timers-overdue": TOGETHER,
    "ticks-late": TOGETHER,
    "plugin-failing": TOGETHER,
    "plugin-quarantined": "integration/test_isolation.py"
    "::test_a_request_that_crashes_its_worker_is_quarantined",
    "plugin-unloadable": TOGETHER,
    "storage-foreign": "integration/test_two_clusters.py"
    "::test_production_survives_a_staging_cluster_with_its_database",
    "storage-down": "integration/test_up.py::test_a_killed_postgres_is_an_alert_and_restarted",
    "storage-lagging": TOGETHER,
    "storage-behind": "integration/test_archive_rounds.py::test_a_group_that_stays_behind_is_named",
    "clients-refused": TOGETHER,
}
"""Alert → the test that causes it with real processes."""


def test_the_table_of_the_docs_has_all_alerts() -> None:
    page = (ROOT / "docs" / "operations.md").read_text()
    table = page.partition("| Alert | Condition | What to do |\n")[2].partition("\n\n")[0]
    assert re.findall(r"^\| `([a-z-]+)` \|", table, re.MULTILINE) == list(SEVERITIES)


def test_the_code_raises_all_alerts_and_no_others() -> None:
    source = "".join(path.read_text() for path in (ROOT / "gossip").rglob("*.py"))
    raised = {*re.findall(r'\bAlert\(\s*"([a-z-]+)"', source), *STORAGE_ALERTS.values()}
    assert raised == set(SEVERITIES) and set(AFTER_S) <= raised


def test_there_is_a_rule_for_whatever_an_alert_can_be_about() -> None:
    found = re.findall(r'connserver_alert_info\{about="([a-z]+)"\}', RULES.read_text())
    assert sorted(found) == sorted(ABOUT)


@pytest.mark.parametrize("name", SEVERITIES)
def test_each_alert_is_caused_by_a_test(name: str) -> None:
    file, _, function = CAUSED[name].partition("::")
    text = (ROOT / "tests" / file).read_text()
    assert f"def {function}(" in text
    assert CAUSED[name] != TOGETHER or f'"{name}"' in text
