"""Workers of backups that hang are detached, and attach again when they continue."""

from __future__ import annotations

import pytest

from connserver.cluster.messages import WorkerReport
from connserver.limits import REPORT_TIMEOUT_MS
from connserver.protocol.ids import GroupId
from gossip.workers.hang_detection import CHECK_INTERVAL_S
from tests.unit.gossip.mesh import serving

SILENT_S = REPORT_TIMEOUT_MS / 1000


class Story:
    """Group 1 with n2 as primary. n3 would be next, and checks its own workers."""

    def __init__(self) -> None:
        self.mesh = serving()
        self.logs = self.mesh.hosts["n3"].log
        self.worker = self.mesh.worker("n3", 1)
        self.note = 0

    def report(self) -> None:
        report = WorkerReport(1, 0, 0, "ok", "")
        self.logs.receive(self.worker.identity, report, self.mesh.now)

    def check(self, seconds: float) -> list[tuple[int, int]]:
        """All that are detached in this time."""
        found = []
        for _ in range(round(seconds / CHECK_INTERVAL_S)):
            self.mesh.run(CHECK_INTERVAL_S)
            progress = dict.fromkeys(self.logs.workers.attached, self.note)
            found += self.logs.detach_stalled(progress, self.mesh.now)
        return found

    @property
    def is_ready(self) -> bool:
        return self.logs.host.status(GroupId(1)).worker_ready


@pytest.fixture
def story() -> Story:
    """A worker that has just reported."""
    story = Story()
    story.report()
    return story


@pytest.mark.slow
def test_no_group_is_handed_off_to_a_worker_that_hangs(story: Story) -> None:
    assert story.check(SILENT_S) == [] and story.is_ready
    assert story.check(CHECK_INTERVAL_S) == [(1, story.worker.pid)] and not story.is_ready
    assert story.check(2 * SILENT_S) == [], "it is detached already"
    mesh = story.mesh
    mesh.crash_worker("n2", mesh.worker("n2", 1).pid)
    mesh.run(0.5)
    assert (mesh.route("n1", 1).node, mesh.route("n1", 1).state) == ("n1", "ready")


def test_a_worker_that_continues_attaches_again(story: Story) -> None:
    story.check(SILENT_S + CHECK_INTERVAL_S)
    mesh = story.mesh
    mesh.submit("n2", 1, b"a", b"b")
    mesh.run(0.1)
    assert story.worker.entries == {}, "nothing is delivered to a detached worker"
    assert not mesh.role("n3", story.worker.identity).attached, "so the worker notices"
    (again,) = story.worker._attach_again()
    mesh.local("n3", story.worker.identity, again)
    mesh.run(0.1)
    assert story.is_ready and story.worker.entries == {1: b"a", 2: b"b"}


@pytest.mark.slow
def test_a_report_counts_and_so_does_progress(story: Story) -> None:
    for _ in range(4):
        assert story.check(SILENT_S) == []
        story.report()
        assert story.check(SILENT_S) == []
        story.note += 1
    assert story.is_ready


@pytest.mark.slow
def test_a_worker_that_never_reported_or_has_a_grant_is_not_detached() -> None:
    story = Story()
    assert story.check(2 * SILENT_S) == [] and story.is_ready
    story.report()
    mesh = story.mesh
    assert mesh.hosts["n2"].log.resign(1, "n3", mesh.now) == ""
    mesh.run(0.3)
    assert story.worker.grant and story.check(2 * SILENT_S) == [] and story.worker.grant
