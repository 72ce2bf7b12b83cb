"""`[backup]`: scheduled backups of a real cluster, and their copies through rclone."""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import structs

from connserver.admin.backup import directory, write
from connserver.admin.backup.job import full_backups
from connserver.admin.host import full_disk
from connserver.errors import ClusterError
from tests.support.backup_job import SteppedJob
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.ports import free_port

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone"),
]

DAY_S = 86_400
NOON = 20_000 * DAY_S + 12 * 3_600


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_cluster(nodes=1, groups=1, plugins=[], more=PATIENT) as made:
        yield made.up()


def new_job(cluster: Cluster, folder: Path, **settings: object) -> SteppedJob:
    return SteppedJob(cluster, folder, continuous=False, **settings)


def days(folder: Path) -> list[str]:
    """The day of the month of each backup in a folder."""
    return [file.name[11:13] for file in sorted(folder.glob("test-2*-n1-*"))]


def test_backups_follow_the_schedule_and_only_their_own_series_is_rotated(cluster, tmp_path):
    local, remote = tmp_path / "local", tmp_path / "re mote [1]"
    (tmp_path / "rclone.secret").write_text(f"[offsite]\ntype = alias\nremote = {remote}\n")
    others = ["test-20200101T000000Z.backup", "test-20200101T000000Z-n2-00000000.backup", "notes.txt"]
    for folder in (local, remote):
        folder.mkdir()
        for name in others:
            (folder / name).write_text("kept")
    settings = {"keep": 2, "copy_to": "offsite:", "rclone_config_file": tmp_path / "rclone.secret"}
    for now, expected in (
        (NOON, ["04"]),
        (NOON + 15 * 3_600, ["04"]),
        (NOON + 16 * 3_600, ["04", "05"]),
        (NOON + 5 * DAY_S, ["05", "09"]),
    ):
        job = new_job(cluster, tmp_path, **settings)  # as after a restart
        job.run(now, retry_now=False)
        assert (job.problem, days(local), days(remote)) == ("", expected, expected)
    assert job.last_success == "2024-10-09T12:00:00Z"
    assert all((folder / name).exists() for folder in (local, remote) for name in others)
    assert cluster.ask("backup", "check", str(max(remote.glob("test-2024*"))))["cluster"] == "test"


@pytest.mark.parametrize("fault", ["truncated", "damaged objects", "full disk"])
def test_a_bad_backup_never_replaces_a_good_one(cluster, tmp_path, monkeypatch, fault):
    job = new_job(cluster, tmp_path, keep=1)
    job.run(NOON, retry_now=False)
    verify = full_backups.verify_backup

    def verify_faulty(file, *arguments, **options):
        if fault == "truncated":
            file.write_bytes(file.read_bytes()[:2_000])
        return structs.replace(verify(file, *arguments, **options), damaged=int(fault == "damaged objects"))

    with monkeypatch.context() as patch:
        patch.setattr(full_backups, "verify_backup", verify_faulty)
        if fault == "full disk":
            patch.setattr(directory, "SPARE_BYTES", 1 << 60)
        job.run(NOON + DAY_S, retry_now=False)
    assert "The scheduled backup has failed" in job.problem and job.last_success == "2024-10-04T12:00:00Z"
    assert len([*(tmp_path / "local").iterdir()]) == 1
    job.run(NOON + DAY_S + 30, retry_now=False)
    assert days(tmp_path / "local") == ["04"]
    job.run(NOON + DAY_S + 60, retry_now=False)
    assert (job.problem, days(tmp_path / "local")) == ("", ["05"])


def test_a_backup_that_outgrows_the_disk_is_abandoned(cluster, tmp_path, monkeypatch):
    job, write_backup = new_job(cluster, tmp_path), full_backups.write_backup

    def write_without_room(*arguments, **options):
        monkeypatch.setattr(directory, "SPARE_BYTES", 1 << 60)
        return write_backup(*arguments, **options)

    monkeypatch.setattr(full_backups, "write_backup", write_without_room)
    monkeypatch.setattr(write, "POLL_INTERVAL_S", 1e-6)
    job.run(NOON, retry_now=False)
    assert "free some space" in job.problem and not [*(tmp_path / "local").iterdir()]


def test_freeing_a_disk_keeps_the_newest_intact_backup(cluster, tmp_path, monkeypatch):
    job = new_job(cluster, tmp_path)
    for day in range(3):
        job.run(NOON + day * DAY_S, retry_now=False)
    max((tmp_path / "local").iterdir()).write_bytes(b"damaged")
    monkeypatch.setattr(full_disk, "lacks_room", lambda folder: True)
    monkeypatch.setattr(full_disk, "device_of", lambda folder: 1)
    with pytest.raises(ClusterError, match="still nearly full"):
        for remedy in full_disk.remedies(job.config):
            remedy.delete()
    assert days(tmp_path / "local") == ["05", "06"]


def test_a_failed_copy_is_completed_later_without_another_backup(cluster, tmp_path):
    remote = tmp_path / "remote"
    remote.write_text("not a directory")
    job = new_job(cluster, tmp_path, copy_to=str(remote / "game"))
    job.run(NOON, retry_now=False)
    assert f"was not copied to {remote}" in job.problem and "not a directory" in job.problem
    (backup,) = (tmp_path / "local").iterdir()
    remote.unlink()
    (remote / "game").mkdir(parents=True)
    (remote / "game" / backup.name).write_bytes(backup.read_bytes()[:100])  # an interrupted upload
    job.run(NOON + 1, retry_now=True)
    assert not job.problem and days(tmp_path / "local") == ["04"]
    assert (remote / "game" / backup.name).read_bytes() == backup.read_bytes()


@pytest.mark.parametrize("later_s", [60, DAY_S])
def test_a_backup_that_was_damaged_later_is_replaced_and_its_copy_is_kept(cluster, tmp_path, later_s):
    remote = tmp_path / "remote"
    new_job(cluster, tmp_path, copy_to=str(remote)).run(NOON, retry_now=False)
    (backup,) = (tmp_path / "local").iterdir()
    intact = backup.read_bytes()
    backup.write_bytes(intact[:2_000])
    job = new_job(cluster, tmp_path, copy_to=str(remote))
    job.run(NOON + later_s, retry_now=False)
    assert not job.problem and job.last_success > "2024-10-04T12:00:00Z" and len(days(remote)) == 2
    assert (remote / backup.name).read_bytes() == intact


def test_the_alert_has_none_of_the_remotes_credentials(cluster, tmp_path):
    url = f"http://ann:hunter2@127.0.0.1:{free_port()}/?sig=hunter2"
    (tmp_path / "rclone.secret").write_text(f"[offsite]\ntype = webdav\nurl = {url}\n")
    job = new_job(cluster, tmp_path, copy_to="offsite:", rclone_config_file=tmp_path / "rclone.secret")
    job.run(NOON, retry_now=False)
    assert "127.0.0.1" in job.problem and "hunter2" not in job.problem


def test_status_shows_a_failure_and_then_the_age_of_the_backup():
    with new_cluster(nodes=1, groups=1, plugins=[], more=PATIENT) as cluster:
        cluster.up()
        blocked = cluster.folder / "state/test/backups.d"
        blocked.write_text("not a directory")
        cluster.file.write_text(cluster.file.read_text().replace("every_hours = 0", "every_hours = 6"))
        cluster.ask("apply", "--yes")
        (alert,) = wait_for("the alert", lambda: cluster.status()["alerts"])
        assert (alert["name"], alert["about"]) == ("backup-failed", "node:n1") and str(blocked) in alert[
            "text"
        ]
        assert "no backup yet" in cluster.cli("status").stdout

        blocked.unlink()
        cluster.process.send_signal(signal.SIGHUP)
        taken_at = wait_for("the backup", lambda: cluster.status()["last_backup"])
        assert taken_at[:4] == time.strftime("%Y") and not cluster.status()["alerts"]
        assert f" ago, at {taken_at}" in cluster.cli("status").stdout

        job = cluster.pid("backup")
        cluster.file.with_name("local.toml").write_text('runs_as = "copy"')
        cluster.ask("apply", "--yes")
        wait_for("a job that knows it is a copy", lambda: cluster.pid("backup") not in (0, job))
        assert cluster.down() == 0
        cluster.ask("reset", "--yes")
        assert len([*blocked.glob("*.backup")]) == 1
