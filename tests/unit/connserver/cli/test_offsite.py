"""The first deployment asks where to copy backups, and accepts only a destination that works."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner

from connserver.cli import offsite
from connserver.config.load import load_for_other_host


@pytest.fixture
def file(tmp_path, monkeypatch) -> Path:
    monkeypatch.setattr(offsite, "is_attended", lambda: True)
    (tmp_path / "cluster.toml").write_text("# my game\n")
    return tmp_path / "cluster.toml"


def ask(file: Path, answers: str = "", service: str = "") -> str:
    release = Mock(config=load_for_other_host(file), settings=file.read_text())
    deployment = Mock(release=release, plans={"host": Mock(server=Mock(command=service))})
    command = click.Command("deploy", callback=lambda: offsite.ask_for_destination(deployment))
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


def test_updates_scripts_and_games_without_backups_are_not_asked(file, monkeypatch):
    assert ask(file, service="python -m connserver.cli up") == ""
    with monkeypatch.context() as script:
        script.setattr(offsite, "is_attended", lambda: False)
        assert ask(file) == ""
    file.write_text("backup.every_hours = 0\n")
    assert ask(file) == ""
