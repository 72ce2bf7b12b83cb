"""`cs-cluster test` passes its arguments and pytest's exit status on, and finds the game's tests."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.plugin_folders import plugin_folder


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("directory", "arguments", "status", "summary"),
    [(".", "-k good", 0, "1 passed, 1 deselected"), ("web", "", 1, "1 failed, 1 passed")],
)
def test_the_games_tests_run(
    directory: str, arguments: str, status: int, summary: str, tmp_path: Path
) -> None:
    for name in ("tests", "web"):
        (tmp_path / name).mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\naddopts = --disable-plugin-autoload\n")
    (tmp_path / "tests" / "test_game.py").write_text("def test_good(): pass\ndef test_bad(): assert False\n")
    command = [sys.executable, "-m", "connserver.cli", "test", *arguments.split()]
    done = subprocess.run(command, cwd=tmp_path / directory, capture_output=True, text=True)
    assert done.returncode == status and summary in done.stdout, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("", ""),
        ("open('common.py')", "build its path from Path(__file__).parent"),
        ("import common", "keep your own modules in the plugin's directory"),
        ("open(__file__.replace('main.py', '.env'))", "and no hidden ones"),
    ],
)
def test_it_fails_if_a_cluster_would_not_load_the_plugin(code: str, problem: str, tmp_path: Path) -> None:
    plugin_folder(tmp_path / "plugin", "game", code)
    files = {
        "cluster.toml": '[[plugins]]\npath = "plugin"\n',
        "pytest.ini": "[pytest]\naddopts = --disable-plugin-autoload\n",
        "common.py": "",
        "plugin/.env": "",
        "test_game.py": "from connserver.testing import TestWorld\ndef test_it(): TestWorld(['plugin'])\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "connserver.cli", "test"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert "1 passed" in done.stdout
    assert done.returncode == bool(problem) and problem in done.stderr, done.stderr
