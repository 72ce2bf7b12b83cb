"""A copy of a game keeps out of production's backups and alerts, and production stays in."""

from __future__ import annotations

import zipfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.admin import copies
from connserver.admin.backup import attachments, restore
from connserver.admin.backup.origin import describe_backup
from connserver.admin.copies import copy_notice, enable_detection, is_copy
from connserver.admin.notifier.process import NotifierJob
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster
from connserver.config.developer import Developer, for_developer
from connserver.config.differences import differences
from connserver.config.secret_files import secret_files
from connserver.supervisor.node_settings import begin_with, write_settings

DOMAIN = 'https = {domain = "game.test"}\n'
ALERTS = 'alerts = {heartbeat_file = "heartbeat.secret"}\n'
NO_DOMAIN = 'domain = ""\n'


def load(folder: Path, shared: str, local: str = "", **environ: str) -> ClusterConfig:
    base = 'cluster = {name = "game"}\nauth = {allow_anonymous = true}\n'
    (folder / "cluster.toml").write_text(base + shared)
    (folder / "local.toml").write_text(local)
    return load_cluster(folder / "cluster.toml", environ=environ, flags=Overrides(state_dir=folder / "state"))


def start(config: ClusterConfig, *, is_earlier_release: bool = False) -> ClusterConfig:
    locations = Locations(config)
    assert locations.cluster_dir.is_dir()
    if not is_earlier_release:
        enable_detection(config)
    return begin_with(config, locations)


def back_up(config: ClusterConfig) -> Path:
    with (file := config.file.with_name("game.backup")).open("w+b") as stream:
        stream.write(b"PGDMP")
        attachments.append_attachments(stream, config, Mock(), web_files=False)
    return file


@pytest.mark.parametrize(
    ("shared", "local", "environ", "expected"),
    [
        (DOMAIN, "", {}, False),
        (DOMAIN, NO_DOMAIN, {}, True),
        (DOMAIN, "", {"CS_DOMAIN": "staging.test"}, True),
        (DOMAIN, 'domain = "game.test"', {}, False),
        (DOMAIN, NO_DOMAIN, {"CS_RUNS_AS": "production"}, False),
        ("", 'domain = "game.test"', {}, False),
        ("", "", {"CS_DOMAIN": "game.test"}, False),
        ("", "", {}, False),
        ("", 'runs_as = "copy"', {}, True),
    ],
)
def test_a_copy_is_recognized_and_announced_at_every_start(tmp_path, shared, local, environ, expected):
    config = load(tmp_path, shared + ALERTS, local, **environ)
    for _ in range(2):
        assert ("sends no off-site" in copy_notice(config)) == bool(copy_notice(config)) == expected
        assert is_copy(start(config)) == expected


def test_an_upgraded_server_keeps_sending_until_the_operator_decides(tmp_path):
    config = load(tmp_path, DOMAIN + ALERTS, CS_DOMAIN="eu.game.test")
    start(config, is_earlier_release=True)
    start(for_developer(config, Developer()))
    for _ in range(2):
        assert not is_copy(start(config)) and "as before the upgrade" in copy_notice(config)
    decided = load(tmp_path, DOMAIN + ALERTS, 'runs_as = "copy"', CS_DOMAIN="eu.game.test")
    assert is_copy(decided) and [each.setting for each in differences(config, decided)] == ["runs_as"]


@pytest.mark.parametrize(("before", "is_earlier_release"), [("", True), (DOMAIN + ALERTS, False)])
def test_a_laptop_with_earlier_data_is_a_copy_too(tmp_path, before, is_earlier_release):
    start(load(tmp_path, before), is_earlier_release=is_earlier_release)
    assert is_copy(start(load(tmp_path, DOMAIN + ALERTS, NO_DOMAIN)))


def test_the_notifier_of_a_copy_does_nothing(tmp_path):
    config = load(tmp_path, DOMAIN + ALERTS, NO_DOMAIN)
    admin = Mock(config=config, locations=Locations(config), clock=Mock(monotonic=lambda: 0.0))
    job = NotifierJob(admin)
    job.run(0.0, retry_now=True)
    assert (job.last_success, job.problem, admin.on_node.called) == ("off in a copy", "", False)


@pytest.mark.parametrize("was_service", [False, True])
def test_a_servers_restored_data_is_a_copy_until_a_service_runs_it(tmp_path, monkeypatch, was_service):
    config = load(tmp_path, ALERTS)
    with monkeypatch.context() as server:
        server.setattr(attachments.socket, "gethostname", lambda: "the-server")
        server.setattr(attachments, "is_service", lambda config: was_service)
        file = back_up(config)
    restore._remember_origin(Locations(config), file)
    assert is_copy(start(config)) == was_service
    monkeypatch.setattr(copies, "SYSTEM_UNITS", tmp_path)
    (tmp_path / "connserver-game.service").touch(0)
    assert not is_copy(config)


def test_a_backup_says_whose_data_it_has(tmp_path, monkeypatch):
    monkeypatch.setattr(attachments.socket, "gethostname", lambda: "be\x1brlin")
    config = load(tmp_path, DOMAIN)
    assert "data of game (game.test), written on the machine berlin at 20" in describe_backup(back_up(config))
    assert "a COPY of game (no domain)" in describe_backup(back_up(load(tmp_path, DOMAIN, NO_DOMAIN)))
    write_settings(Locations(config).cluster_dir, {"n1": for_developer(config, Developer())})
    assert "a COPY of game" in describe_backup(back_up(config))


def test_an_earlier_backup_opens_without_an_origin(tmp_path):
    (file := tmp_path / "old.backup").write_bytes(b"PGDMP" + attachments.MARKER)
    with zipfile.ZipFile(file, "a") as archive:
        archive.comment = attachments.MARKER
        archive.writestr("cluster.toml", DOMAIN)
    assert "0.6.0 or earlier" in describe_backup(file)
    file.write_bytes(file.read_bytes()[:-1])
    assert describe_backup(file) == describe_backup(tmp_path / "missing") == ""


def test_the_secrets_include_rclones_keys_in_the_games_directory(tmp_path):
    (game := tmp_path / "game").mkdir()
    for file in (game / "sftp key", tmp_path / "own"):
        file.touch()
    names = ("sftp key", "missing", "../own", tmp_path / "own")
    (game / "rclone.secret").write_text("".join(f"[remote]\r\nkey_file = {name}\r\n" for name in names))
    config = load(game, ALERTS + 'backup = {rclone_config_file = "rclone.secret"}')
    assert secret_files(config) == [game / "rclone.secret", game / "sftp key", game / "heartbeat.secret"]
