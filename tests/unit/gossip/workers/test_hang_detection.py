"""Only a worker that makes no progress itself is reported as hanging."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from gossip.workers.hang_detection import CHECK_INTERVAL_S, HANG_TIMEOUT_S, LATE_S, HangDetection
from gossip.workers.log_shell import LogShell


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


@pytest.mark.parametrize(
    ("checks", "is_stopped", "exits_at", "is_blamed"),
    [
        ([1, 2, 3], False, 3.5, True),
        ([1, 2, 3], True, 3.5, False),
        ([1], False, 1.5, True),
        ([1], False, 60, False),
        ([1, 60], False, 60.5, False),
        ([1, 60, 61], False, 61.5, True),
    ],
)
def test_a_request_is_not_blamed_for_a_pause(
    monkeypatch: pytest.MonkeyPatch, checks: list[float], is_stopped: bool, exits_at: float, is_blamed: bool
) -> None:
    monkeypatch.setattr("gossip.workers.log_shell.is_suspended", lambda pid: is_stopped)
    monkeypatch.setattr("gossip.workers.log_shell.abort_with_traceback", Mock())
    shell = Mock(_hangs=HangDetection(0), _hanging={}, workers=Mock(attached={0: Mock()}))
    shell.machine.detach_stalled.return_value = []
    shell._loop.time.side_effect = [*checks, exits_at]
    for _ in checks:
        LogShell._check_workers(shell)
    assert (LogShell._take_source(shell, 0) is not None) == is_blamed
