"""A drill whose course the console draws while it happens."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

from connserver.cli.drill.command import Victim, run
from connserver.console.jobs import Job

if TYPE_CHECKING:
    from connserver.cli.drill.load import Plan

STEP_S: Final = 0.02


def carry_out(plan: Plan, victim: Victim, job: Job) -> dict[str, Any]:
    """Carry out a drill; returns its result. The progress of the job has its course."""
    names, killed = [name for name, _ in victim.processes], list[float]()

    def course(until: float | None = None) -> dict[str, Any]:
        begun, acked = plan.judge.course(STEP_S, time.monotonic() if until is None else until)
        killed_ms = round((killed[0] - begun) * 1000) if killed else None
        steps = {"bin_ms": round(STEP_S * 1000), "acked": acked, "killed_ms": killed_ms}
        return {**steps, "killed": names, "seconds": plan.seconds}

    job.progress = course
    done, verdict = run(plan, victim, job.say, lambda: killed.append(time.monotonic()))
    last = course(done.stopped_at)
    job.progress = lambda: last
    result = {**verdict.document(), "killed": names, "examples": list(verdict.examples)}
    return {**result, "complete": done.drained}
