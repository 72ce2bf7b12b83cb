"""Which cluster.toml a command uses if the working directory has none."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from connserver.cli.find import load
from connserver.cluster.feature_levels import LEVEL_FILE, OLDEST
from connserver.config.service_unit import ServiceUnit
from connserver.errors import ClusterError
from tests.support.status import cluster_status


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


@pytest.mark.parametrize(
    ("command", "running_level", "is_refused"),
    [
        *((command, OLDEST - 1, True) for command in ("plugin", "undo", "node", "apply", "restore")),
        *((command, OLDEST - 1, False) for command in ("status", "backup", "down", "upgrade")),
        ("plugin", OLDEST, False),
        ("restore", None, False),
    ],
)
def test_a_running_cluster_at_a_retired_level_allows_only_some_commands(
    game: Path, monkeypatch: pytest.MonkeyPatch, command: str, running_level: int | None, is_refused: bool
) -> None:
    monkeypatch.chdir(game)
    (node := game / "state/vale/n1").mkdir(parents=True)
    (node / LEVEL_FILE).write_text(f'{{"level": {OLDEST - 1}}}')
    monkeypatch.setattr("connserver.admin.client.listens", lambda endpoint: running_level is not None)
    monkeypatch.setattr("connserver.admin.client.Admin.call", lambda *_: cluster_status(level=running_level))
    if is_refused:
        with pytest.raises(ClusterError, match="still runs an older release"):
            load(context_of(command))
    else:
        assert load(context_of(command)).cluster.name == "vale"


def test_a_named_file_is_not_searched_for() -> None:
    with pytest.raises(ClusterError, match="does not exist"):
        load(context_of("dev", "COMMANDLINE"))


def test_the_file_of_another_account_is_ignored(game: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("connserver.system.user_id", lambda: game.stat().st_uid + 1)
    with pytest.raises(ClusterError, match="does not exist"):
        load(context_of("dev"))


def test_restore_finds_the_only_service_except_inside_another_game(
    game: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (file := game / "served.toml").write_text('[cluster]\nname = "served"\n')
    unit = ServiceUnit("connserver-served", Path("python"), file, game / "state", "served")
    monkeypatch.setattr("connserver.config.service_unit.manageable_services", lambda: [unit])
    with pytest.raises(ClusterError, match="run this command in"):
        load(context_of("restore"))
    (game / "cluster.toml").unlink()
    assert load(context_of("restore")).cluster.name == "served"
    with pytest.raises(ClusterError, match="services run"):
        load(context_of("reset"))
