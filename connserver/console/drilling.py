"""Runs a drill as a job, whose progress the page draws as a chart."""

from __future__ import annotations

import time
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import asdict

from connserver.admin.drill.judge import DrillSummary
from connserver.admin.drill.load import Plan
from connserver.admin.drill.run import prepare_drill, run_drill
from connserver.admin.drill.targets import KillTarget, Victim
from connserver.admin.operations import Group
from connserver.console.caller import Caller
from connserver.console.jobs import Job

BIN_S: Final = 0.02
MAX_DURATION_S: Final = 60
"""Limited because the whole chart is sent to the page once a second."""


class DrillOutcome(DrillSummary):
    """The result of the job. `complete` means that nothing was outstanding at the end."""

    killed: list[str]
    examples: list[str]
    complete: bool


def start_drill(
    caller: Caller,
    kill: KillTarget,
    group: Group | None = None,
    load: Annotated[float, Meta(ge=1, le=5_000)] = 200.0,
    seconds: Annotated[float, Meta(ge=3, le=MAX_DURATION_S)] = 9.0,
) -> object:
    """Start the job. A drill that is refused fails the request itself."""
    with caller.cluster() as admin:
        plan, victim = prepare_drill(admin, kill, group, load, seconds)
    return caller.start("drill", lambda job: _run(caller, plan, victim, job))


def _run(caller: Caller, plan: Plan, victim: Victim, job: Job) -> DrillOutcome:
    kill_times: list[float] = []

    def chart(until: float) -> dict[str, object]:
        started_at, acked = plan.judge.course(BIN_S, until)
        return {
            "bin_ms": round(BIN_S * 1000),
            "acked": acked,
            "killed_ms": round((kill_times[0] - started_at) * 1000) if kill_times else None,
            "killed": victim.names,
            "seconds": plan.seconds,
        }

    job.progress = lambda: chart(time.monotonic())
    with caller.cluster() as admin:
        result = run_drill(admin, plan, victim, job.say, lambda: kill_times.append(time.monotonic()))
    final_chart = chart(result.course.stopped_at)
    job.progress = lambda: final_chart
    return DrillOutcome(
        **asdict(result.report.summary()),
        killed=victim.names,
        examples=list(result.report.examples),
        complete=result.course.drained,
    )
