"""Continuous backups of a real cluster, and their copies through rclone."""

from __future__ import annotations

import shutil
import time
from contextlib import closing
from unittest.mock import Mock

import pytest

from connserver.admin.backup import scheduled
from connserver.admin.backup.job import housekeeping, offsite, rclone_server
from connserver.admin.backup.repository import open_repository
from connserver.admin.backup.scheduled import MAX_AGE_MINUTES
from connserver.admin.backup.verify_chain import verify_repository
from connserver.admin.backup.write import wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.host.database import existing_database
from connserver.client import SyncClient
from connserver.config import Locations
from connserver.errors import ClusterError
from tests.support.backup_job import SteppedJob
from tests.support.cluster import PATIENT, new_cluster, wait_for

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone")]

PLUGIN = """
from connserver import Object, Plugin
plugin = Plugin("mint", "1")

@plugin.kind("coin")
class Coin(Object):
    value: int = 1

@plugin.method("mint.coin")
def coin(ctx, me):
    ctx.objects.create(Coin)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Its own job runs too, like that of another machine."""
    plugin = tmp_path_factory.mktemp("mint")
    (plugin / "main.py").write_text(PLUGIN)
    (plugin / "plugin.toml").write_text(
        'name = "mint"\nversion = "1"\nlanguage = "python"\nentry = "main.py"'
    )
    with new_cluster(
        nodes=1, groups=1, plugins=[plugin], more=f"{PATIENT}\n[backup]\nevery_hours = 24\n"
    ) as made:
        made.up()
        wait_for("the first backup", lambda: made.status()["last_backup"], 60)
        yield made


def new_job(cluster, folder, remote="plain", **settings):
    file = folder / "rclone.secret"
    file.write_text(
        f"[plain]\ntype = alias\nremote = {folder}/remote\n"
        f"[crypt]\ntype = crypt\nremote = {folder}/remote\nfilename_encryption = off\npassword = {'A' * 32}\n"
    )
    far_from_now = time.strftime("%H:%M", time.gmtime(time.time() - 3_600))
    return SteppedJob(
        cluster, folder, at=far_from_now, copy_to=f"{remote}:", rclone_config_file=file, **settings
    )


def mint(cluster, job):
    with SyncClient("{}:{}".format(*cluster.gateways[0]), user="ann") as client:
        client.call("mint.coin")
    with Admin(job.config, Locations(job.config)) as admin, existing_database(job.config) as dsn:
        wait_until_archived(admin, dsn)


def run_later(cluster, job, now):
    """Real runs are ten seconds apart, so the job expects `status` to show earlier commits as archived."""
    commit = cluster.status()["groups"][0]["commit"]
    wait_for("the archiver's report", lambda: cluster.status()["groups"][0]["archived"] >= commit)
    return job.run(now)


def check(job, source=None):
    repository = open_repository(job.config.backup.copy_to if source is None else source, job.config)
    return verify_repository(repository, repository.catalog(), Mock())


def coins(job, source=None):
    result = check(job, source)
    assert not result.problems
    return result.newest.objects.get("coin", 0)


def flip_a_byte(file):
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 0xFF
    file.write_bytes(content)


@pytest.mark.parametrize("remote", ["plain", "crypt"])
def test_missing_and_damaged_copies_are_reported_and_repaired(cluster, tmp_path, remote):
    job = new_job(cluster, tmp_path, remote).run()
    before = coins(job)
    for _ in range(3):
        mint(cluster, job)
        job.run()
    assert coins(job) == before + 3
    *_, lost, cut_off, changed = sorted(tmp_path.glob("remote/*/*.step*"))
    lost.unlink()
    cut_off.write_bytes(cut_off.read_bytes()[:-5])
    flip_a_byte(changed)
    result = check(job)
    assert len(result.problems) == 4 and result.newest.objects.get("coin", 0) == before
    assert not job.run(retry_now=True).problem and coins(job) == before + 3
    shutil.rmtree(tmp_path / "remote")
    job.run(time.time() + 3_600)
    assert coins(job) == before + 3


def test_a_damaged_step_spares_its_copy_and_causes_a_new_full_backup(cluster, tmp_path):
    job = new_job(cluster, tmp_path).run()
    mint(cluster, job)
    before = coins(job.run())
    flip_a_byte(max(tmp_path.glob("local/*/*.step")))
    assert coins(job.run(retry_now=True)) == before
    assert check(job.run(), "").newest.objects["coin"] == before
    assert len([*tmp_path.glob("local/*.backup")]) == 2


def test_the_alert_follows_the_age_of_the_data_at_the_remote(cluster, tmp_path):
    now = time.time() // 3_600 * 3_600 + 3_600  # the remote is not listed again within this hour
    job = new_job(cluster, tmp_path).run(now)
    assert not run_later(cluster, job, now + 1_000).problem and job.progress.offsite_until == now + 1_000
    before = coins(job)
    remote = tmp_path / "remote"
    remote.rename(tmp_path / "away")
    remote.write_text("not a directory")
    mint(cluster, job)
    assert not run_later(cluster, job, now + 1_010).problem
    assert "at plain: is more than 5 minutes old" in run_later(cluster, job, now + 1_310).problem
    assert (job.progress.local_until, job.progress.offsite_until) == (now + 1_310, now + 1_000)
    remote.unlink()
    (tmp_path / "away").rename(remote)
    assert not run_later(cluster, job, now + 1_320).problem and coins(job) == before + 1


def test_neither_a_copy_nor_an_upgrade_starts_frequent_uploads(cluster, tmp_path):
    new_job(cluster, tmp_path, runs_as="copy", continuous=False).run()
    assert not (tmp_path / "remote").exists()
    new_job(cluster, tmp_path, continuous=False).run()
    job = new_job(cluster, tmp_path).run()
    assert [file.suffix for file in tmp_path.glob("remote/**/*")] == [".backup"]
    assert [*tmp_path.glob("local/*/*.step")] and not job.progress.is_offsite_continuous
    new_job(cluster, tmp_path, copy_mode="continuous").run()
    assert [*tmp_path.glob("remote/*/*.step")] and new_job(
        cluster, tmp_path
    ).run().progress.is_offsite_continuous


def test_a_small_disk_shortens_only_the_local_history(cluster, tmp_path, monkeypatch):
    job = new_job(cluster, tmp_path).run()
    mint(cluster, job)
    job.run(time.time() + 7_200)
    steps = [*tmp_path.glob("*/*/*.step")]
    monkeypatch.setattr(housekeeping, "SPARE_BYTES", 1 << 60)
    monkeypatch.setattr(housekeeping, "MIN_TRIM_BYTES", 1)
    job.run(time.time() + 7_200)
    assert {step.parts[-3] for step in steps if step.exists()} == {"remote"}
    assert coins(job, "") == coins(job)


def test_an_rclone_that_hangs_is_replaced_before_the_alert_is_due(cluster, tmp_path, monkeypatch):
    job = new_job(cluster, tmp_path).run()
    before = coins(job)
    mint(cluster, job)
    connect = Mock(side_effect=TimeoutError)
    with monkeypatch.context() as patch:
        patch.setattr(rclone_server, "HTTPConnection", connect)
        job.run()
    assert connect.call_args.kwargs["timeout"] < MAX_AGE_MINUTES * 60
    assert coins(job.run()) == before + 1


def test_the_last_step_is_uploaded_even_just_after_a_start(cluster, tmp_path):
    before = coins(new_job(cluster, tmp_path).run())
    job = new_job(cluster, tmp_path)
    mint(cluster, job)
    with closing(job.backups):
        job.backups.finish()
    assert coins(job) == before + 1


def test_a_last_step_that_cannot_be_uploaded_is_reported(cluster, tmp_path, monkeypatch):
    job = new_job(cluster, tmp_path).run()
    mint(cluster, job)
    monkeypatch.setattr(rclone_server, "HTTPConnection", Mock(side_effect=ConnectionRefusedError))
    monkeypatch.setattr(offsite.OffsiteCopy, "synchronize", Mock(side_effect=ClusterError("no bucket")))
    monkeypatch.setattr(scheduled, "log", Mock())
    with closing(job.backups):
        job.backups.finish()
    assert scheduled.log.warning.call_args.args == ("backup.incomplete",)


def test_a_graceful_stop_saves_everything_that_was_acknowledged(cluster, tmp_path):
    job = new_job(cluster, tmp_path)
    with SyncClient("{}:{}".format(*cluster.gateways[0]), user="ann") as client:
        before = coins(job.run())
        client.call("mint.coin")
    assert cluster.cli("down").returncode == 0
    (own_backups,) = cluster.folder.glob("state/*/backups.d")
    saved = coins(job, str(own_backups))
    cluster.up()
    assert saved == before + 1


def test_the_chain_continues_through_a_split_and_restarts_in_another_database(cluster, tmp_path, postgres):
    job = new_job(cluster, tmp_path).run()
    before = coins(job)
    cluster.ask("group", "split", "0", "--yes")
    mint(cluster, job)
    assert coins(job.run()) == before + 1 and len([*tmp_path.glob("remote/*.backup")]) == 1
    moved = cluster.cli("storage", "move", postgres, "--yes")
    assert moved.returncode == 0, moved.stderr
    job = new_job(cluster, tmp_path).run()
    mint(cluster, job)
    assert coins(job.run()) == before + 2 and len([*tmp_path.glob("remote/*.backup")]) == 2
