"""Checks that the tests raise every alert.

The harnesses pass each `status` that they obtain to `observe`. After the whole slow suite,
`tests/conftest.py` fails the run if an alert has never appeared.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gossip.alerts.registry import SEVERITIES
from tests.support import shared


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


def never_raised() -> list[str]:
    """Return the alerts that no test of this run has raised."""
    return sorted(SEVERITIES.keys() - {path.name for path in _folder().iterdir()})
