"""Checks that the tests raise every alert.

The harnesses pass each `status` that they obtain to `observe`. After a complete suite, `tests/conftest.py`
fails the run if an alert that the suite is responsible for has never appeared.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gossip.alerts.registry import SEVERITIES
from tests.support import shared

QUICK_SUITE = frozenset(
    {
        "archive-failover",
        "checkpoint-failed",
        "disk-filling",
        "game-down",
        "gateway-busy",
        "group-busy",
        "history-short",
        "group-moving",
        "operation-blocked",
        "sql-stale",
        "storage-behind",
    }
)
"""Alerts that the quick suite raises, on simulated nodes. The slow suite raises all others."""


def _folder() -> Path:
    """Return the folder in which all processes of the run create one empty file per alert."""
    folder = shared.folder() / "alerts"
    folder.mkdir(exist_ok=True)
    return folder


def observe(status: Mapping[str, Any]) -> None:
    """Record the alerts in the output of `status`. The earliest release does not name them."""
    for alert in status["alerts"]:
        if name := alert.get("name"):
            (_folder() / name).touch()


def never_raised(suite: str) -> list[str]:
    """Return the alerts that the "quick" suite, the "slow" one or both ("") must raise, but have not."""
    expected = {"quick": QUICK_SUITE, "slow": SEVERITIES.keys() - QUICK_SUITE, "": SEVERITIES.keys()}[suite]
    return sorted(expected - {path.name for path in _folder().iterdir()})
