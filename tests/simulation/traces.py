"""Collects all directed traces, and finds the one that detects a bug."""

from __future__ import annotations

from tests.simulation import (
    directed,
    directed_eras,
    directed_leases,
    directed_reconfiguration,
    directed_recovery,
    directed_views,
    directed_worlds,
    found_by,
)
from tests.simulation.whole import directed as whole

PARTS = (
    directed,
    directed_views,
    directed_recovery,
    directed_eras,
    directed_worlds,
    directed_leases,
    directed_reconfiguration,
)
TRACES = [trace for part in PARTS for trace in part.TRACES]


def caught_by(worlds: str = "core", bug: str = "") -> str:
    """Return the name of the first failing trace, or "". The trace known to detect `bug` runs first."""
    known = found_by.TRACES.get(bug)
    traces = {"core": TRACES, "whole": whole.TRACES}.get(worlds, [])
    for trace in sorted(traces, key=lambda trace: trace.__name__ != known):
        try:
            trace()
        except Exception:
            return trace.__name__
    return ""
