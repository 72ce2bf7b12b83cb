"""Off-site copies with the real rclone and a real S3 server: narrow keys, locks, quotas and mistakes."""

from __future__ import annotations

from contextlib import closing
from unittest.mock import Mock

import pytest

from connserver.admin.backup.listing import list_backups
from connserver.admin.backup.repository import open_repository
from connserver.admin.deploy.server import remote_check
from connserver.admin.restore.source import Selection, fetch
from connserver.errors import ClusterError
from tests.support.minio import SECRET, running_minio
from tests.support.offsite_job import OffsiteJob

pytestmark = pytest.mark.integration

KEYS = {
    "one-bucket": ("shared", "", ("Get", "Put", "Delete")),
    "one-prefix": ("shared", "mine/", ("Get", "Put", "Delete")),
    "no-delete": ("locked", "mine/", ("Get", "Put")),
    "no-read": ("shared", "", ("Put", "Delete")),
}
CRYPTS = {
    "locked": ("no-delete:locked/mine", "standard", "A"),
    "unreadable": ("no-read:shared/unreadable", "off", "A"),
    "names": ("root:sealed/names", "standard", "A"),
    "names-wrong": ("root:sealed/names", "standard", "B"),
    "contents": ("root:sealed/contents", "off", "A"),
    "contents-wrong": ("root:sealed/contents", "off", "B"),
}


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with running_minio(tmp_path_factory.mktemp("minio")) as server:
        server.mc("mb", "test/shared", "test/sealed", "test/small", "test/games")
        server.mc("mb", "--with-lock", "test/locked")
        server.mc("retention", "set", "--default", "compliance", "1d", "test/locked")
        for name, rights in KEYS.items():
            server.add_key(name, *rights)
        yield server


@pytest.fixture
def new_job(minio, tmp_path, monkeypatch):
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    sections = [minio.remote(key) for key in ("root", "revoked", *KEYS)]
    for name, (remote, names, letter) in CRYPTS.items():
        sections.append(
            f"[{name}]\ntype = crypt\nremote = {remote}\nfilename_encryption = {names}\n"
            f"password = {letter * 32}\n"
        )
    file = tmp_path / "rclone.secret"
    file.write_text("".join(sections))
    return lambda copy_to, **settings: OffsiteJob(
        tmp_path, monkeypatch, copy_to=copy_to, rclone_config_file=file, keep=1, **settings
    )


def copies(job):
    return open_repository(job.config.backup.copy_to, job.config).catalog().names


def restore_error(job, source):
    with pytest.raises(ClusterError) as raised:
        fetch(Selection(source), job.config, job.local / "moment", Mock())
    assert SECRET not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize("copy_to", ["one-bucket:shared/game", "one-prefix:shared/mine"])
def test_a_narrow_key_uploads_and_downloads(new_job, tmp_path, copy_to):
    job = new_job(copy_to)
    assert not job.run()
    step = job.queue_step()
    with closing(job.offsite):
        job.offsite.send_steps()
    assert copies(job) == job.model.names
    assert (open_repository(copy_to, job.config).fetch([step], tmp_path / "back", Mock()) / step).exists()


@pytest.mark.parametrize("copy_to", ["one-bucket:shared/new", "one-prefix:shared/mine/new", "locked:new"])
def test_deploy_accepts_narrow_keys_and_locks(new_job, capsys, copy_to):
    remote_check.main(new_job(copy_to).config)
    assert not capsys.readouterr().out


def test_deploy_says_that_a_remote_in_use_gets_only_full_backups(new_job, capsys):
    new_job("root:shared/daily", copy_mode="scheduled").run()
    remote_check.main(new_job("root:shared/daily").config)
    assert 'set copy_mode = "continuous"' in capsys.readouterr().out


def test_a_bucket_that_forbids_deletion_raises_no_alert(new_job):
    job = new_job("locked:", continuous=False)
    assert not job.run() and not job.next_day().run()
    assert len(copies(job)) == 2
    problem = job.backups.progress().expiry_problem
    assert "cannot be deleted" in problem and "access is denied" in problem


def test_copies_that_cannot_be_read_do_not_count_as_damaged(new_job):
    assert "The copies at unreadable: cannot be verified" in new_job("unreadable:").run()


def test_a_full_bucket_keeps_its_last_backup_until_the_next_one_fits(new_job, minio):
    job = new_job("root:small/game", continuous=False)
    job.run()
    first, second = job.next_day().model.catalog().fulls
    minio.mc("quota", "set", "test/small", "--size=1KB")
    assert "the remote is full" in job.run() and copies(job) == {first.name}
    minio.mc("quota", "clear", "test/small")
    assert not job.run(60) and copies(job) == {second.name}


def test_a_wrong_key_bucket_or_folder_is_named(new_job):
    job = new_job("root:games/vale", continuous=False)
    job.run()
    assert "key is wrong" in restore_error(job, "revoked:games/vale")
    assert "key is wrong" in new_job("revoked:games/vale").run()
    assert "check the bucket" in new_job("one-bucket:typo/vale").run()
    assert "root:typo does not exist" in restore_error(job, "root:typo/vale")
    assert restore_error(job, "root:games/typo").endswith("has some: root:games/vale")
    assert list_backups("root:games", job.config).problems[0].endswith("has some: root:games/vale")


@pytest.mark.parametrize("remote", ["names", "contents"])
def test_a_wrong_password_is_named(new_job, remote):
    job = new_job(f"{remote}:game")
    assert not job.run()
    assert "password is wrong" in restore_error(job, f"{remote}-wrong:game")
    if remote == "contents":
        assert "password is wrong" in new_job("contents-wrong:game").run()
    else:
        assert restore_error(job, "names:typo").endswith("has some: names:game")
    assert list_backups(f"{remote}:game", job.config).periods
