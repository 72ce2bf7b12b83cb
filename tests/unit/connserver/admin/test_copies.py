"""A copy of a game keeps out of production's backups and alerts, and production stays in."""

from __future__ import annotations

import zipfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from msgspec import structs

from connserver.admin import copies
from connserver.admin.backup import attachments
from connserver.admin.backup.origin import describe_backup
from connserver.admin.copies import copy_notice, enable_detection, is_copy
from connserver.admin.notifier.process import NotifierJob
from connserver.cli.host import copies as cli
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster
from connserver.config.developer import Developer, for_developer
from connserver.config.differences import differences
from connserver.config.rehearsals import Purpose, is_isolated, store_purpose
from connserver.config.secret_files import secret_files
from connserver.errors import ClusterError, Refused
from connserver.parts.purchases.stores import Store
from connserver.plugin import providers
from connserver.providers.smtp import Smtp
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


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, (False, False)),
        ({"restore.purpose": "production"}, (False, False)),
        ({"restore.purpose": "rehearsal", "restored-from-server": ""}, (True, True)),
        ({"restore.purpose": "", "restored-from-server": ""}, (True, False)),
    ],
)
def test_a_machine_keeps_its_stored_purpose_under_another_name(tmp_path, monkeypatch, files, expected):
    config = load(tmp_path, ALERTS)
    for name, text in {"detects-copies": "", **files}.items():
        (Locations(config).cluster_dir / name).write_text(text)
    origin = attachments.Origin.here(config)
    monkeypatch.setattr(attachments.socket, "gethostname", lambda: "renamed")
    cli.announce_copy(config)
    assert (is_copy(start(config)), is_isolated(config)) == expected
    assert copies.purpose_of(config, origin, is_own=True) is not Purpose.UNDECIDED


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


def restored(config: ClusterConfig, **changes: object) -> ClusterConfig:
    """Restore a backup of a production service on another machine, but for these changes.

    If the command asks, the answer is a rehearsal.
    """
    assert Locations(config).cluster_dir.is_dir()
    server = {"machine": "the-server", "is_service": True, "is_copy": False}
    origin = structs.replace(attachments.Origin.here(config), **server | changes)
    purpose = copies.purpose_of(config, origin, is_own=False)
    with patch.object(cli, "can_ask"), patch.object(cli.click, "prompt", return_value="rehearsal"):
        if purpose := cli.stated_purpose(purpose, config):
            store_purpose(config, purpose)
    return config


def as_service(config: ClusterConfig) -> ClusterConfig:
    return replace(config, local=replace(config.local, is_service=True))


@pytest.mark.parametrize(
    ("shared", "local", "is_service", "expected"),
    [
        ("", "", False, (True, True)),
        (DOMAIN + ALERTS, "", False, (True, True)),
        (DOMAIN, "external_calls = true", False, (True, False)),
        (DOMAIN, 'runs_as = "production"', False, (False, False)),
        (DOMAIN, "", True, (False, False)),
        (DOMAIN, 'domain = "staging.test"', True, (True, True)),
    ],
)
def test_a_rehearsal_is_isolated_and_a_recovery_is_not(tmp_path, shared, local, is_service, expected):
    config = load(tmp_path, shared, local)
    config = start(restored(as_service(config) if is_service else config))
    assert (is_copy(config), is_isolated(config)) == expected
    assert ("REHEARSAL" in copy_notice(config)) == is_isolated(config)


@pytest.mark.parametrize(("local", "warns"), [("", True), ('domain = ""', False)])
def test_a_rehearsal_warns_that_its_domain_is_the_live_game(tmp_path, local, warns):
    config = start(restored(load(tmp_path, DOMAIN, local)))
    assert ("leads to the live game" in copy_notice(config)) == warns


def test_a_deployed_game_without_a_domain_is_no_rehearsal_before_its_unit_exists(tmp_path):
    assert not is_isolated(restored(as_service(load(tmp_path, ""))))


def test_a_rehearsal_becomes_production_for_good(tmp_path):
    config = start(restored(load(tmp_path, DOMAIN)))
    assert not is_isolated(load(tmp_path, DOMAIN, CS_RUNS_AS="production"))
    assert not is_isolated(start(as_service(config)))
    assert not is_isolated(start(restored(config)))


def test_a_staging_server_keeps_its_providers_with_its_own_data(tmp_path):
    config = start(load(tmp_path, DOMAIN, 'runs_as = "copy"'))
    assert not is_isolated(start(restored(config, is_copy=True)))
    assert is_isolated(restored(config, is_copy=True, is_isolated=True))


@pytest.mark.parametrize("local", ["", NO_DOMAIN])
@pytest.mark.parametrize("machine", ["the-server", attachments.socket.gethostname()], ids=["other", "same"])
@pytest.mark.parametrize("is_service", [False, True])
def test_nothing_about_its_origin_decides_what_data_is_for(tmp_path, monkeypatch, local, machine, is_service):
    config = load(tmp_path, DOMAIN, local)
    origin = structs.replace(
        attachments.Origin.here(config), machine=machine, is_service=is_service, is_copy=False
    )
    monkeypatch.setattr(cli, "can_ask", lambda: False)
    for each in (origin, None):
        with pytest.raises(ClusterError, match="CS_RUNS_AS=copy or CS_RUNS_AS=production"):
            cli.stated_purpose(copies.purpose_of(config, each, is_own=False), config)


@pytest.mark.parametrize("answer", ["rehearsal", "production"])
def test_the_operator_decides_about_loaded_data_without_a_purpose(tmp_path, monkeypatch, answer):
    config = load(tmp_path, DOMAIN)
    assert Locations(config).cluster_dir.is_dir()
    store_purpose(config, Purpose.UNDECIDED)
    monkeypatch.setattr(cli, "can_ask", lambda: True)
    monkeypatch.setattr(cli.click, "prompt", Mock(return_value=answer))
    cli.announce_copy(config)
    assert is_copy(start(config)) == is_isolated(config) == (answer == "rehearsal")


def test_isolation_refuses_stores_and_mail(monkeypatch):
    monkeypatch.setattr(providers, "_settings", providers.ProviderSettings(is_isolated=True))
    monkeypatch.setattr(Smtp, "_submit", Mock())
    with pytest.raises(Refused, match="external_calls"):
        providers.resolve(Mock(role=Store.role))
    with pytest.raises(Refused, match="external_calls"):
        Smtp("mail.test", sender="game@example.com").send(Mock())
