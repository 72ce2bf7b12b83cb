"""The templates of `cs-cluster new`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from connserver.cli.development.new import new_command
from connserver.devtools.scaffold import GAMES, Game, is_game_name, scaffold


@pytest.mark.parametrize("template", GAMES)
def test_every_template_is_filled_completely(tmp_path: Path, template: str) -> None:
    written = scaffold(Game(name="my-game", gateway_port=9123), tmp_path / "my-game", template)
    for path in written:
        text = path.read_text(encoding="latin-1")  # one of them is an image
        assert not {"GAME_NAME", "GAME_MODULE", "GATEWAY_PORT"} & set(text.split()), path
        assert not any(mark in text for mark in ("GAME_", "GATEWAY_PORT", "GATEWAY_2", "GATEWAY_3")), path
    assert tmp_path / "my-game" / "tests" / "test_my_game.py" in written


@pytest.mark.parametrize(
    ("name", "is_valid"),
    [("a", True), ("a-1", True), ("a_b", False), ("A", False), ("", False), ("a\n", False)],
)
def test_game_names_are_validated(name: str, is_valid: bool) -> None:
    assert bool(is_game_name(name)) is is_valid


def test_images_are_copied_unchanged(tmp_path: Path) -> None:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "world")
    assert (tmp_path / "game/plugin/tiles.png").read_bytes().startswith(b"\x89PNG\r\n")


def run_tool(*arguments: str | Path, cwd: Path) -> None:
    tool = subprocess.run([sys.executable, "-P", "-m", *arguments], cwd=cwd, capture_output=True, text=True)
    assert tool.returncode == 0, tool.stdout + tool.stderr


@pytest.mark.slow
@pytest.mark.parametrize("template", GAMES)
def test_a_template_passes_its_own_tests(tmp_path: Path, template: str) -> None:
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", template)
    run_tool("pytest", "-q", "-W", "error::connserver.errors.PluginWarning", cwd=tmp_path / "game")


@pytest.mark.slow
@pytest.mark.parametrize("template", GAMES)
def test_a_template_passes_mypy_and_ruff(tmp_path: Path, pytestconfig: pytest.Config, template: str) -> None:
    game, root = tmp_path / "game", pytestconfig.rootpath
    scaffold(Game(name="game", gateway_port=9000), game, template)
    run_tool("mypy", "--strict", game, cwd=root)
    imports = "lint.isort.known-first-party = ['connserver', 'plugin']"
    run_tool("ruff", "check", "--config", imports, game, cwd=root)
    run_tool("ruff", "format", "--diff", game, cwd=root)


@pytest.mark.parametrize(("template", "warns"), [("world", True), ("survival", True), ("plain", False)])
def test_new_says_when_the_world_extra_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, template: str, warns: bool
) -> None:
    monkeypatch.setitem(sys.modules, "tcod.path", None)
    monkeypatch.setattr("connserver.util.extras._missing", {})
    result = CliRunner().invoke(new_command, [str(tmp_path / "game"), "--template", template])
    assert result.exit_code == 0
    assert ("connserver[world], which is not installed" in result.stderr) is warns
