"""Reads the alert rules and the dashboard in deploy/monitoring."""

from __future__ import annotations

import json
import re
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "deploy" / "monitoring"
RULES = FOLDER / "alerts.yml"

_NAME = re.compile(r"\b(?:connserver|process)_[a-z_]+")


def dashboard_queries() -> list[str]:
    """Return the queries of all panels, with Grafana's variables filled in."""
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [query.replace("$__rate_interval", "1m").replace("$cluster", ".*") for query in queries]


def names_used() -> set[str]:
    """Return the names of all metrics that the rules and the dashboard query."""
    rules = re.findall(r"expr: (.*?)\n +(?:for|labels):", RULES.read_text(), re.DOTALL)
    assert rules
    return {name for text in [*rules, *dashboard_queries()] for name in _NAME.findall(text)}
