"""A deployment asks where to copy backups, and accepts only a destination that works."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner

from connserver.cli import group, offsite
from connserver.cli.host import service
from connserver.config.load import load_for_other_host
from connserver.errors import ClusterError


@pytest.fixture
def file(tmp_path, monkeypatch) -> Path:
    monkeypatch.setattr(offsite, "is_attended", lambda: True)
    (tmp_path / "cluster.toml").write_text("# my game\n")
    return tmp_path / "cluster.toml"


def ask(file: Path, answers: str = "", *, yes: bool = False, dry_run: bool = False) -> str:
    def deploy() -> None:
        offsite.require_destination(load_for_other_host(file), yes=yes, dry_run=dry_run)

    command = click.Command("deploy", callback=deploy)
    return CliRunner().invoke(command, input=answers, catch_exceptions=False).output


@pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone")
def test_the_question_is_repeated_until_a_destination_works(file):
    file.with_name("rclone.secret").write_text("[offsite]\ntype = local\n")
    output = ask(
        file, "s3://bucket\n/mnt\ntypo:bucket\nn\nn\noffsite:cluster.toml/below\nn\noffsite:bucket\n"
    )
    assert "is not a remote" in output
    assert "has no remote named typo" in output
    backup = load_for_other_host(file).backup
    assert backup.copy_to == "offsite:bucket"
    assert backup.rclone_config_file == file.with_name("rclone.secret")
    assert file.read_text().startswith("# my game\n")
    assert not [*file.with_name("bucket").iterdir()]


@pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone")
def test_a_remote_that_only_the_server_reaches_can_be_chosen(file):
    file.with_name("rclone.secret").write_text("[offsite]\ntype = local\n")
    assert 'copy_to = "offsite:cluster.toml/below"' in ask(file, "offsite:cluster.toml/below\ny\n")


def test_a_refusal_is_remembered(file):
    assert 'copy_to = ""' in ask(file, "none\n")
    assert ask(file) == ""


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("yes", [False, True])
def test_a_script_is_refused_until_the_settings_have_a_choice(file, monkeypatch, yes, dry_run):
    monkeypatch.setattr(offsite, "is_attended", lambda: yes)
    with pytest.raises(ClusterError, match='copy_to = ""'):
        ask(file, yes=yes, dry_run=dry_run)
    for choice in ('copy_to = ""', 'copy_to = "offsite:"', "every_hours = 0"):
        file.write_text(f"backup.{choice}\n")
        assert ask(file, yes=yes, dry_run=dry_run) == ""


def test_a_dry_run_does_not_ask(file):
    assert ask(file, dry_run=True) == ""


@pytest.mark.linux("services use systemd")
def test_only_a_new_service_needs_the_choice(file, monkeypatch):
    unit = file.with_name("game.service")
    monkeypatch.setattr(service, "unit_file", lambda config, for_user: unit)
    monkeypatch.setattr(service, "install", install := Mock())
    words = ["--cluster", str(file), "--state-dir", str(file.parent / "state"), "service", "install", "--yes"]
    assert CliRunner().invoke(group, words).exit_code == 1 and not install.called
    unit.touch()
    assert CliRunner().invoke(group, words).exit_code == 0 and install.called
