"""Only a worker that makes no progress itself is reported as hanging."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.cluster import activity_page
from gossip.workers.hang_detection import CHECK_INTERVAL_S, HANG_TIMEOUT_S, LATE_S, HangDetection
from gossip.workers.log_shell import LogShell
from gossip.workers.pages import WorkerPages
from partition.kernel.handlers.deadline import Watchdog


class Story:
    """One worker with a grant, of group 1, checked every CHECK_S from time 100 on."""

    def __init__(self) -> None:
        self.now = 100.0
        self.machine = HangDetection(self.now)
        self.progress = {1: (500, 7)}

    def check(self, after: float = CHECK_INTERVAL_S) -> list[tuple[int, int]]:
        self.now += after
        return self.machine.check(self.progress, self.now)

    def first_found(self, within: float) -> float | None:
        """Seconds until a check reports it, None if none does."""
        began = self.now
        while self.now - began < within:
            if self.check():
                return self.now - began
        return None


@pytest.fixture
def story() -> Story:
    """The worker has been checked once."""
    story = Story()
    assert story.check() == []
    return story


def test_a_worker_hangs_after_two_seconds_without_progress(story: Story) -> None:
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_progress_restarts_the_wait(story: Story) -> None:
    for number in range(40):
        story.progress[1] = (500, number)
        assert story.check() == []
    story.progress[1] = (500, 39)
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_a_lower_counter_is_progress_too(story: Story) -> None:
    assert story.first_found(HANG_TIMEOUT_S - CHECK_INTERVAL_S) is None
    story.progress[1] = (500, 3)
    assert story.check() == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_another_process_with_the_same_counter_restarts_the_wait(story: Story) -> None:
    assert story.first_found(HANG_TIMEOUT_S - CHECK_INTERVAL_S) is None
    story.progress[1] = (501, 7)
    assert story.check() == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_a_late_check_reports_nothing(story: Story) -> None:
    assert story.check(60.0) == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_a_slightly_late_check_counts(story: Story) -> None:
    assert story.check(LATE_S) == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S - LATE_S


def test_a_hanging_worker_is_reported_again_after_the_same_time(story: Story) -> None:
    assert story.first_found(10.0) == HANG_TIMEOUT_S
    assert story.check() == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S - CHECK_INTERVAL_S


def test_a_worker_that_was_not_watched_restarts_the_wait(story: Story) -> None:
    assert story.first_found(HANG_TIMEOUT_S - CHECK_INTERVAL_S) is None
    story.progress.clear()
    assert story.check() == []
    story.progress[1] = (500, 7)
    assert story.check() == []
    assert story.first_found(10.0) == HANG_TIMEOUT_S


def test_a_worker_with_progress_is_not_reported(story: Story) -> None:
    for number in range(20):
        story.progress[2] = (600, number)
        found = story.check()
        assert found in ([], [(1, 500)])
        if found:
            return
    raise AssertionError("never found")


@pytest.mark.parametrize(("waiting_share", "found_after_s"), [(0.0, 2.0), (0.875, 9.0), (1.0, 22.0)])
def test_waiting_for_a_cpu_core_extends_the_timeout(story: Story, waiting_share, found_after_s) -> None:
    story.machine = HangDetection(story.now, cpu_wait_s=lambda pid: waiting_share * story.now)
    story.check()
    assert story.first_found(60.0) == found_after_s


def run_checks(folder: Path, times: Iterable[float], attached: dict[int, Mock]) -> Mock:
    pages = WorkerPages(Mock(pages_dir=lambda node: folder), "n1")
    shell = Mock(_pages=pages, _hangs=HangDetection(0), _hanging={}, workers=Mock(attached=attached))
    shell._blocked_loops = HangDetection(0, 8, 4)
    shell.machine.detach_stalled.return_value = []
    for now in times:
        shell._loop.time.return_value = now
        LogShell._check_workers(shell)
    return shell


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_request_is_not_blamed_for_a_suspended_worker(monkeypatch, tmp_path, is_stopped) -> None:
    monkeypatch.setattr("gossip.workers.log_shell.is_suspended", lambda pid: is_stopped)
    monkeypatch.setattr("gossip.workers.log_shell.abort_with_traceback", Mock())
    activity_page.ActivityWriter(activity_page.activity_page_path(tmp_path, 0)).enter(7, 8, 9)
    shell = run_checks(tmp_path, [1, 2, 3], {0: Mock()})
    assert (LogShell._take_source(shell, 0) is None) == is_stopped


@pytest.mark.parametrize(
    ("case", "times", "is_aborted"),
    [
        ("hangs", range(12), True),
        ("machine paused", [2, 4, 600, 602], False),
        ("no longer primary", range(12), False),
        ("pid reused", range(12), False),
    ],
)
def test_a_primary_that_has_never_attached_is_watched(monkeypatch, tmp_path, case, times, is_aborted) -> None:
    monkeypatch.setattr("gossip.workers.log_shell.abort_with_traceback", abort := Mock())
    monkeypatch.setattr(activity_page, "boot_id", lambda: "shorter than Linux's")
    watchdog = Watchdog(Mock())
    watchdog.page = activity_page.ActivityWriter(activity_page.activity_page_path(tmp_path, 3))
    watchdog.start()
    if case == "no longer primary":
        watchdog.close()
    elif case == "pid reused":
        monkeypatch.setattr(activity_page, "started_at", lambda pid: 1)
    run_checks(tmp_path, times, {})
    assert [call.args[1] for call in abort.call_args_list] == [os.getpid()] * is_aborted


def test_a_worker_is_stalled_before_it_hangs_and_until_it_progresses(story: Story) -> None:
    assert story.first_found(0.7) is None and story.machine.stalled() == []
    assert story.first_found(0.7) is None and story.machine.stalled() == [1]
    story.progress[1] = (500, 8)
    assert story.check() == [] and story.machine.stalled() == []
