"""What a periodic job reports to its supervisor."""

from __future__ import annotations

import asyncio
import threading
from types import SimpleNamespace

import pytest

from connserver.cluster.backup_progress import BackupProgress
from connserver.runtime.periodic_job import _repeat
from connserver.runtime.process import Lifeline


def test_a_stalled_run_is_a_problem_until_it_ends():
    may_end = threading.Event()
    job = SimpleNamespace(
        last_success="yesterday", problem="", problem_code="", stall_s=0.01, stall_problem="overdue"
    )
    job.run = lambda now, retry_now: may_end.wait()

    async def observe() -> None:
        reports = asyncio.Queue()
        lifeline = SimpleNamespace(ready=lambda *report: reports.put_nowait(report))
        task = asyncio.create_task(_repeat(job, lifeline, asyncio.Event(), 30.0))
        assert await reports.get() == ("yesterday", "overdue")
        may_end.set()
        while await reports.get() != ("yesterday", "", ""):
            pass
        task.cancel()

    asyncio.run(observe())


def test_only_changes_of_progress_are_sent_and_readiness_is_not_repeated(monkeypatch):
    sent = []
    monkeypatch.setattr("connserver.runtime.process.send_status", lambda options, status: sent.append(status))
    times = [10, 10, 20, 20]
    job = SimpleNamespace(last_success="", problem="", problem_code="", stall_s=60)
    job.run = lambda now, retry_now: setattr(job, "progress", BackupProgress(times.pop(0)))

    async def run_all() -> None:
        lifeline = Lifeline(asyncio.get_running_loop(), SimpleNamespace(lifeline_fd=-1, status_fd=-1), print)
        with pytest.raises(IndexError):
            await _repeat(job, lifeline, asyncio.Event(), 0)
        lifeline.close()

    asyncio.run(run_all())
    assert sent[0]["ready"]
    assert [status["usage"]["backup"]["local_until"] for status in sent[1:]] == [10, 20]
