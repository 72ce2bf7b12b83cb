"""Which rclone runs, when it is downloaded, and how `deploy` tests a remote."""

from __future__ import annotations

import os
import sysconfig
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.admin.backup import rclone
from connserver.admin.backup.rclone import find_rclone
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.deploy.offsite import try_destination
from connserver.admin.deploy.server.commands import UPGRADE_ADVICE
from connserver.admin.deploy.server.remote_check import remote_problem
from connserver.admin.host.checks import stored_state
from connserver.cli.host.upgrade import next_step
from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.config import BackupConfig, Locations, load_cluster
from connserver.errors import ClusterError
from connserver.storage.downloads import RCLONE, Download


def install(folder: Path, content: str = "binary") -> Path:
    program = folder / "bin" / ("rclone.exe" if os.name == "nt" else "rclone")
    program.parent.mkdir(parents=True)
    program.write_text(content)
    program.chmod(0o755)
    return program


@pytest.fixture
def fetch(tmp_path, monkeypatch) -> Mock:
    """Replaces the download. A program that is installed in `tmp_path` prints its content as its version."""

    def download(target, *options):
        install(target)
        return ""

    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(tmp_path / "environment"))
    monkeypatch.setattr(rclone.subprocess, "run", lambda words, **_: Mock(stdout=Path(words[0]).read_bytes()))
    monkeypatch.setattr(Download, "fetch", mock := Mock(side_effect=download))
    return mock


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setenv("CS_STATE_DIR", str(tmp_path / "state"))
    (tmp_path / "cluster.toml").write_text('backup = {every_hours = 24, copy_to = "offsite:game"}')
    return load_cluster(tmp_path / "cluster.toml")


@pytest.mark.parametrize(
    "content", ["rclone v1.73.0", "rclone v2.0.0", "a fork", "#!/bin/sh\nrclone v1.60.1"]
)
def test_the_owners_rclone_is_preferred(fetch, tmp_path, content):
    install(RCLONE.environment_folder())
    assert install(tmp_path, content) == Path(find_rclone())


def test_an_outdated_rclone_is_replaced_by_one_download(fetch, tmp_path):
    install(tmp_path, "rclone v1.60.1-DEV")
    for _ in range(2):
        assert Path(find_rclone()).is_relative_to(RCLONE.environment_folder())
    fetch.assert_called_once()


def test_an_offline_server_keeps_its_rclone_and_rarely_tries_again(fetch, tmp_path):
    fetch.side_effect = lambda *arguments: "no route"
    installed = install(tmp_path, "rclone v1.60.1-DEV")
    assert Path(find_rclone()) == Path(find_rclone()) == installed
    fetch.assert_called_once()
    os.utime(RCLONE.environment_folder().with_suffix(".failed"), (1e9, 1e9))
    find_rclone()
    assert fetch.call_count == 2
    installed.unlink()
    with pytest.raises(ClusterError, match=r"\(no route\); put a current rclone"):
        find_rclone()


def test_a_service_downloads_into_its_state(config, fetch, monkeypatch):
    monkeypatch.setattr(rclone, "is_writable", lambda folder: False)
    state = Locations(config).cluster_dir
    assert Path(find_rclone(config)).is_relative_to(state)


def test_variables_for_other_uses_of_rclone_hide_no_backups(tmp_path, monkeypatch):
    ignored = ("RCLONE_VERBOSE", "RCLONE_LOG_LEVEL", "RCLONE_MAX_AGE", "RCLONE_EXCLUDE", "RCLONE_DRY_RUN")
    obeyed = ("RCLONE_CONFIG_OFFSITE_TYPE", "RCLONE_BWLIMIT", "RCLONE_S3_ENDPOINT", "HTTPS_PROXY")
    for name in (*ignored, *obeyed):
        monkeypatch.setenv(name, "1")
    run = Mock(return_value=Mock(returncode=0, stdout="{}"))
    monkeypatch.setattr("subprocess.run", run)
    monkeypatch.setattr("connserver.admin.backup.remote_copy.find_rclone", lambda *_: "rclone")
    RemoteCopy(BackupConfig(copy_to="offsite:"), tmp_path).list_sizes()
    assert run.call_args.kwargs["env"].keys() & {*ignored, *obeyed} == set(obeyed)


def test_a_bucket_that_forbids_deletion_passes():
    remote = Mock(RemoteCopy)
    remote.remove.side_effect = ClusterError("AccessDenied")
    try_destination(remote)
    remote.upload.assert_called_once()


def test_a_copy_does_not_write_to_the_remote(config):
    assert remote_problem(replace(config, local=replace(config.local, runs_as="copy"))) == ""


@pytest.mark.parametrize("level", [OLDEST - 1, KNOWN - 1])
def test_deploy_omits_advice_about_the_upgrade_that_it_finishes(config, monkeypatch, level):
    monkeypatch.setattr(stored_state, "host_level", lambda config: level)
    for line in (stored_state.unfinished_upgrade(config), next_step({}, level), next_step({"n2": ""}, level)):
        assert any(text in line for text in UPGRADE_ADVICE)
