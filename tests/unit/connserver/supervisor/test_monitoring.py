"""The alert rules and the dashboard, checked by Prometheus' own tool."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.monitoring import FOLDER, RULES, dashboard_queries

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool is missing; it is in Debian's package prometheus"
)


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@needs_promtool
@pytest.mark.slow
def test_alert_rules_fire_when_they_must() -> None:
    promtool("check", "rules", RULES)
    promtool("test", "rules", FOLDER / "alerts_test.yml")


@needs_promtool
@pytest.mark.slow
def test_queries_of_the_dashboard_are_valid(tmp_path: Path) -> None:
    rules = [{"record": f"panel:{at}", "expr": query} for at, query in enumerate(dashboard_queries())]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", file)
