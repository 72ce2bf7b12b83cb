"""A failed start reports the cause and exits, whichever component fails."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from connserver.devtools.scaffold import Game, scaffold
from tests.support.cluster import START_S
from tests.support.ports import free_ports
from tests.support.shared import give_database, public_directory

pytestmark = pytest.mark.integration

BREAK = """
import {module}
def broken(*arguments, **keywords):
    raise RuntimeError("broken on purpose")
{module}.{name} = broken
"""


def start(sitecustomize: str, *command: str) -> tuple[subprocess.CompletedProcess[str], str]:
    """Run a command in a new game, with this code in every process; also returns the supervisor's log."""
    with public_directory() as directory:
        scaffold(Game(name="game", gateway_port=free_ports(3)[0]), directory / "game", "plain")
        give_database(directory / "state" / "game" / "storage")
        (directory / "sitecustomize.py").write_text(sitecustomize)
        done = subprocess.run(
            [sys.executable, "-P", "-m", "connserver.cli", *command],
            cwd=directory / "game",
            env={**os.environ, "PYTHONPATH": str(directory), "CS_STATE_DIR": str(directory / "state")},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=START_S,
        )
        return done, Path(directory, "state/game/log/supervisor.log").read_text()


@pytest.mark.parametrize(
    ("module", "name", "command"),
    [
        ("connserver.system", "anonymous_file", "dev --port=0"),
        ("connserver.system", "anonymous_file", "up --detach"),
        ("connserver.supervisor.launcher", "ForkLauncher._request", "up"),  # in a callback of the loop
        ("connserver.devtools.saved_files", "SavedFiles.__init__", "dev --port=0"),  # in a task
    ],
)
def test_an_exception_in_the_supervisor_is_shown(module: str, name: str, command: str) -> None:
    done, log = start(BREAK.format(module=module, name=name), *command.split())
    assert done.returncode == 1
    assert "RuntimeError: broken on purpose; the traceback is in " in done.stderr
    assert "in broken" in log


def test_dev_prints_no_address_if_gateways_cannot_start() -> None:
    done, _ = start(BREAK.format(module="connserver.system", name="tune_client_socket"), "dev", "--port=0")
    assert done.returncode == 1 and "http://" not in done.stdout
    assert "crashed 5 times" in done.stderr and "broken on purpose" in done.stderr
    assert "logs --process gw-n" in done.stderr
