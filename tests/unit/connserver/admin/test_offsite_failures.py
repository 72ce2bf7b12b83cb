"""Upload, audit, repair and expiry fail separately."""

from __future__ import annotations

from math import inf
from unittest.mock import Mock

import pytest

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.job import offsite
from connserver.admin.backup.remote_copy import MAX_REFUSED_DELETIONS, RemoteCopy
from connserver.admin.backup.remote_errors import RemoteFull, rclone_error
from connserver.config import BackupConfig
from connserver.errors import ClusterError
from tests.support.backup_names import DAY_S, HOUR_S
from tests.support.offsite_job import FULL_BYTES, OffsiteJob


class Bucket:
    """Stands in for a `RemoteCopy` without checksums."""

    def __init__(self):
        self.files = {}
        self.quota = inf
        self.forbidden = set()
        self.requests = []
        self.config_version = 1

    def _request(self, verb, name):
        self.requests.append((verb, name))
        if verb in self.forbidden:
            raise rclone_error(verb, "AccessDenied")

    def names(self, verb):
        return [name for each, name in self.requests if each == verb]

    def catalog(self):
        return Catalog.of(self.files, "game")

    def list_sizes(self, folder=""):
        return {name: len(data) for name, data in self.files.items() if name.startswith(folder)}

    def has_checksums(self):
        return False

    def upload(self, names, directory):
        for name in names:
            self._request("overwrite" if name in self.files else "put", name)
            data = (directory / name).read_bytes()
            if sum(self.list_sizes().values()) + len(data) > self.quota:
                raise rclone_error("copy", "QuotaExceeded", is_upload=True)
            self.files[name] = data

    def differing(self, names, directory, *, download=False):
        for name in names:
            self._request("get" if download else "head", name)
        return [name for name in names if self.files[name] != (directory / name).read_bytes()]

    def remove(self, names):
        for name in names:
            self._request("delete", name)
            del self.files[name]


@pytest.fixture
def bucket(monkeypatch):
    bucket = Bucket()
    server = Mock(upload=lambda name, directory: bucket.upload([name], directory))
    monkeypatch.setattr(offsite, "RemoteCopy", lambda *arguments: bucket)
    monkeypatch.setattr(offsite, "RcloneServer", lambda remote: server)
    return bucket


@pytest.fixture
def new_job(bucket, tmp_path, monkeypatch):
    """Returns a job that has run for five days."""

    def new_job(keep=3, **settings):
        job = OffsiteJob(tmp_path, monkeypatch, copy_to="offsite:", keep=keep, **settings)
        for _ in range(5):
            assert not job.next_day().run()
        bucket.requests.clear()
        return job

    return new_job


@pytest.mark.parametrize("continuous", [False, True])
def test_a_remote_that_just_holds_its_retention_gets_every_backup(new_job, bucket, continuous):
    job = new_job(continuous=continuous)
    count = len(bucket.catalog().fulls)
    bucket.quota = (count + 0.5) * FULL_BYTES
    for _ in range(5):
        assert not job.next_day().run()
        assert bucket.catalog().fulls == job.model.catalog().fulls[-count:]


@pytest.mark.parametrize("continuous", [False, True])
def test_a_remote_that_stays_full_keeps_its_newest_moment(new_job, bucket, continuous):
    job = new_job(continuous=continuous)
    newest = bucket.catalog().moment_at(None)
    bucket.quota = 0
    for _ in range(10):
        assert "the remote is full" in job.next_day().run()
        assert bucket.catalog().moment_at(None).time == newest.time


def test_only_a_full_remote_gives_up_backups_before_their_successors_arrive(new_job, bucket):
    job = new_job(continuous=False)
    bucket.forbidden = {"put"}
    assert "was not copied" in job.next_day().run() and not bucket.names("delete")


def test_nothing_expires_while_full_backups_fail(new_job, bucket):
    job = new_job()
    job.model.step(DAY_S)
    job.run(DAY_S)
    assert not bucket.names("delete")


def test_refused_deletions_raise_no_alert_and_are_rarely_repeated(new_job, bucket):
    job = new_job().next_day()
    bucket.forbidden = {"delete"}
    assert not any(job.run(later_s) for later_s in range(0, 4 * HOUR_S, 300))
    assert len(bucket.names("delete")) == 5 and "cannot be deleted" in job.backups.progress().expiry_problem
    bucket.quota = 0
    assert "let the key delete files" in job.next_day().run()
    bucket.forbidden.clear()
    job.backups.retry()
    job.run()
    assert not job.backups.progress().expiry_problem


def test_restarts_and_retries_download_no_backup(new_job, bucket, monkeypatch):
    job = new_job()
    monkeypatch.setattr(offsite, "DOWNLOAD_PERIOD_HOURS", 1)
    job.restart().run()
    bucket.forbidden = {"get"}
    assert "cannot be verified" in job.restart().run()
    bucket.forbidden.clear()
    assert not job.run(60)
    assert all(name.endswith(".base") for name in bucket.names("get"))
    job.run(HOUR_S)
    assert bucket.catalog().names <= set(bucket.names("get"))


def test_a_failed_audit_stops_neither_uploads_nor_expiry(new_job, bucket):
    job = new_job()
    bucket.forbidden = {"get"}
    assert "cannot be verified" in job.next_day().run()
    assert job.offsite.newest[0] == job.model.now and bucket.names("delete")


def test_a_damaged_copy_that_cannot_be_replaced_delays_no_other(new_job, bucket):
    job = new_job()
    damaged = bucket.catalog().fulls[-1].name
    bucket.files[damaged] = b"x" * FULL_BYTES
    bucket.forbidden = {"overwrite"}
    job.backups.retry()
    assert "cannot be replaced" in job.run()
    assert "cannot be replaced" in job.next_day().run() and job.offsite.newest[0] == job.model.now
    bucket.forbidden.clear()
    assert not job.run(HOUR_S) and bucket.files[damaged] == bytes(FULL_BYTES)


def test_a_step_whose_answer_was_lost_need_not_be_overwritten(new_job, bucket):
    job = new_job()
    bucket.forbidden = {"overwrite"}
    bucket.upload([job.queue_step()], job.local)
    following = job.queue_step()
    with pytest.raises(ClusterError):
        job.offsite.send_steps()
    job.run()
    job.offsite.send_steps()
    assert following in bucket.files


def test_a_lost_step_that_is_uploaded_again_connects_the_later_ones(new_job, bucket):
    job = new_job()
    _, lost, _ = (job.queue_step() for _ in range(3))
    job.offsite.send_steps()
    del bucket.files[lost]
    job.backups.retry()
    job.run()
    job.offsite.send_steps()
    assert job.offsite.newest[0] == job.model.now


def test_a_remote_that_is_redefined_gets_the_newest_moment_at_once(new_job, bucket):
    job = new_job()
    bucket.files.clear()
    bucket.config_version += 1
    assert not job.run()
    assert bucket.catalog().moment_at(None).time == job.model.now


@pytest.mark.parametrize(("locked", "attempted"), [(1, 2_000), (2_000, MAX_REFUSED_DELETIONS)])
def test_deletion_passes_a_locked_file_but_stops_in_a_locked_bucket(tmp_path, locked, attempted):
    tried = set()

    def run(verb, *options, paths, names):
        tried.update(names)
        errors = [f"ERROR : {name}: Couldn't delete: AccessDenied\n" for name in names if int(name) < locked]
        return Mock(returncode=len(errors), stderr="".join(errors))

    remote = RemoteCopy(BackupConfig(copy_to="offsite:"), tmp_path)
    remote._run = run
    with pytest.raises(ClusterError, match="access is denied"):
        remote.remove([str(number) for number in range(2_000)])
    assert len(tried) == attempted


def test_a_misspelt_remote_is_named():
    output = 'CRITICAL: Failed to create file system for "ofsite:": didn\'t find section in config file'
    assert "no remote of that name" in str(rclone_error("lsf", output))


def test_a_full_disk_during_a_download_is_not_blamed_on_the_remote():
    assert not isinstance(rclone_error("copy", "no space left on device"), RemoteFull)
