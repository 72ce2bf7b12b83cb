"""The code, the table in the docs and the Prometheus rules agree on the alerts."""

from __future__ import annotations

import re
from pathlib import Path

from gossip.alerts.registry import SEVERITIES
from gossip.metrics import ABOUT
from tests.support.monitoring import RULES

ROOT = Path(__file__).parents[2]


def test_the_table_of_the_docs_has_all_alerts() -> None:
    page = (ROOT / "docs/reference/alerts.md").read_text()
    assert sorted(re.findall(r"^\| `([a-z-]+)` \|", page, re.MULTILINE)) == sorted(SEVERITIES)


def test_there_is_a_rule_for_whatever_an_alert_can_be_about() -> None:
    found = re.findall(r'connserver_alert_info\{about="([a-z]+)"\}', RULES.read_text())
    assert sorted(found) == sorted(ABOUT)
