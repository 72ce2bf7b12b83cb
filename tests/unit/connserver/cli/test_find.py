"""Which cluster.toml a command uses if the working directory has none."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from connserver.cli.find import load
from connserver.errors import ClusterError


@pytest.fixture(autouse=True)
def game(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "cluster.toml").write_text('[cluster]\nname = "vale"\n')
    (tmp_path / "plugin" / "maps").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "plugin" / "maps")
    monkeypatch.setattr("connserver.config.service_unit.manageable_services", list)
    return tmp_path


def context_of(command: str, source: str = "DEFAULT") -> click.Context:
    options = {"cluster": "cluster.toml", "state_dir": "state", "node": None}
    context = click.Context(click.Group(), obj=options)
    context.invoked_subcommand = command
    context.set_parameter_source("cluster", click.core.ParameterSource[source])
    return context


@pytest.mark.parametrize("command", ["dev", "console"])
def test_a_command_finds_the_game_around_it(command: str) -> None:
    assert load(context_of(command)).cluster.name == "vale"


@pytest.mark.parametrize("command", ["reset", "restore", "down"])
def test_a_harmful_command_only_names_the_game(command: str, game: Path) -> None:
    with pytest.raises(ClusterError) as refusal:
        load(context_of(command))
    assert f"run this command in {game}" in str(refusal.value)


def test_a_named_file_is_not_searched_for() -> None:
    with pytest.raises(ClusterError, match="does not exist"):
        load(context_of("dev", "COMMANDLINE"))


def test_the_file_of_another_account_is_ignored(game: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.system.user_id", lambda: game.stat().st_uid + 1)
    with pytest.raises(ClusterError, match="does not exist"):
        load(context_of("dev"))
