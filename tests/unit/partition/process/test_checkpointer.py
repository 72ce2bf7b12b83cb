"""Checkpoints keep a group on disk, for a start without the archive."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from connserver.cluster.messages import Image, Role
from connserver.storage import checkpoints
from connserver.storage.checkpoints import Checkpoint, carry_into_era
from partition.process.checkpointer import DELAY_S, MAX_AGE_S, OVERLAP_S, RETRY_S, Checkpointer

IMAGES = [Image(1 << 20 | number, "player", 1, b"\x81\xa4gold" + bytes([number])) for number in range(50)]


class Worker:
    def __init__(self, folder, applied=50):
        self.folder, self.applied, self.now = folder, applied, 0.0
        self.checkpointer = Checkpointer(folder, 0, run=lambda work: work())

    def run(self, seconds, *, needed=True, archived=40, era=1, is_loaded=True, **more):
        role = Role(0, 0, "backup", era, 0, True, self.applied, archived, 1, needs_checkpoint=needed, **more)
        for _ in range(round(seconds)):
            self.now += 1
            snapshot = (lambda then: then(self.applied, IMAGES)) if is_loaded else None
            self.checkpointer.update(role, snapshot, self.now)
        return sorted(path.name for path in self.folder.glob("checkpoints/*"))

    def keep(self, seconds=1, *, needed=False, **more):
        """Run as in a cluster whose archive is on one of its machines."""
        return self.run(seconds, needed=needed, archived=self.applied, keeps_checkpoint=True, **more)


def test_a_kept_checkpoint_is_renewed_when_it_holds_back_a_long_log(tmp_path):
    worker = Worker(tmp_path)
    assert worker.keep() == ["0-1-50"]
    worker.applied = 90
    assert worker.keep(100, base=50) == ["0-1-50"]
    assert worker.keep(100, base=49, is_log_long=True) == ["0-1-50"]
    assert worker.keep(100, base=50, is_log_long=True, needed=True) == ["0-1-50"]
    assert worker.keep(OVERLAP_S, base=50, is_log_long=True) == ["0-1-50", "0-1-90"]
    assert worker.keep(base=90) == ["0-1-90"]


def test_a_kept_checkpoint_is_renewed_daily_on_request_and_after_a_restart(tmp_path):
    worker = Worker(tmp_path)
    worker.keep()
    worker.applied, worker.now = 60, worker.now + MAX_AGE_S
    assert worker.keep() == ["0-1-50", "0-1-60"]
    worker.applied = 70
    worker.checkpointer.mark_outdated()
    assert worker.keep() == ["0-1-60", "0-1-70"]
    assert Worker(tmp_path, applied=80).keep(100) == ["0-1-80"]


def test_a_log_that_a_power_failure_has_cut_back_is_recovered_with_the_previous_checkpoint(tmp_path):
    Worker(tmp_path).keep()
    Worker(tmp_path, applied=90).keep(5)
    assert Worker(tmp_path, applied=80).keep(100) == ["0-1-50", "0-1-90"]
    carry_into_era(tmp_path, 0, 1, 2, head=80)
    assert Checkpoint(tmp_path, 0, 2, 50).path.exists()


def test_a_failed_renewal_is_reported_and_gives_up_only_a_useless_checkpoint(tmp_path, monkeypatch):
    Worker(tmp_path).keep()
    worker = Worker(tmp_path, applied=90)
    with monkeypatch.context() as patch:
        patch.setattr(checkpoints.shutil, "disk_usage", lambda path: SimpleNamespace(free=50 << 20))
        assert worker.keep(100, base=50) == ["0-1-50"]
        assert worker.checkpointer.error == "too little free disk space"
        assert worker.keep(RETRY_S, base=51) == []
    assert worker.keep(RETRY_S, base=51) == ["0-1-90"] and not worker.checkpointer.error


@pytest.mark.parametrize(("head", "ops"), [(0, []), (89, [50]), (90, [50, 90])])
def test_a_checkpoint_is_loaded_only_if_the_log_reaches_it(tmp_path, head, ops):
    Worker(tmp_path).keep()
    Worker(tmp_path, applied=90).keep(5)
    starting = Worker(tmp_path)
    starting.keep(is_loaded=False, head=head)
    assert [each.op for each in starting.checkpointer.loadable()] == ops


def test_one_checkpoint_lasts_until_the_archive_has_a_later_op(tmp_path):
    worker = Worker(tmp_path)
    assert worker.run(DELAY_S - 1) == worker.run(5, needed=False) == []
    assert worker.run(DELAY_S + 2) == ["0-1-50"] and worker.checkpointer.saved
    worker.applied = 90
    assert worker.run(100) == ["0-1-50"]
    # After a restart with an empty database, no process reports a problem at first.
    assert Worker(tmp_path).run(100, needed=False) == ["0-1-50"]
    assert worker.run(1, needed=False, archived=51) == [] and not worker.checkpointer.saved


def test_a_damaged_checkpoint_is_no_copy_and_is_written_again(tmp_path):
    worker, checkpoint = Worker(tmp_path), Checkpoint(tmp_path, 0, 1, 50)
    worker.run(10)
    checkpoint.path.write_bytes(checkpoint.path.read_bytes()[:-1])
    assert worker.run(1) == ["0-1-50.damaged"] and not worker.checkpointer.saved
    assert worker.run(DELAY_S + 2) == ["0-1-50"] and [*checkpoint.read()] == [IMAGES]
    restarted = Worker(tmp_path)
    restarted.run(1, is_loaded=False)
    assert restarted.checkpointer.saved


def test_a_state_that_the_log_does_not_continue_is_no_copy(tmp_path):
    worker = Worker(tmp_path, applied=39)
    assert worker.run(100) == []
    worker.applied = 50
    assert worker.run(RETRY_S + 1) == ["0-1-50"]
    worker.applied = 70
    worker.run(1, archived=60)
    assert not worker.checkpointer.saved
    assert worker.run(DELAY_S + 1, archived=60) == ["0-1-70"]


def test_a_checkpoint_leaves_room_for_the_log_and_is_retried(tmp_path, monkeypatch):
    worker = Worker(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(checkpoints.shutil, "disk_usage", lambda path: SimpleNamespace(free=50 << 20))
        assert worker.run(100) == [] and not worker.checkpointer.saved
    assert worker.run(RETRY_S + 1) == ["0-1-50"]


def test_only_an_era_that_continues_the_log_keeps_the_checkpoint(tmp_path):
    worker = Worker(tmp_path)
    worker.run(10)
    carry_into_era(tmp_path, 0, 1, 2, head=49)
    assert worker.run(5, era=2, is_loaded=False) == ["0-1-50"] and not worker.checkpointer.saved
    carry_into_era(tmp_path, 0, 1, 2, head=50)
    assert worker.run(5, era=1, needed=False) == worker.run(5, era=2, needed=False) == ["0-2-50"]


def test_every_truncation_is_noticed(tmp_path):
    checkpoint = Checkpoint(tmp_path, 0, 1, 50)
    checkpoint.write([IMAGES[:20], IMAGES[20:]])
    assert [*checkpoint.read()] == [IMAGES[:20], IMAGES[20:]]
    content = checkpoint.path.read_bytes()
    for size in range(len(content)):
        checkpoint.path.write_bytes(content[:size])
        with pytest.raises(OSError, match="is damaged"):
            [*checkpoint.read()]
