"""A new game on a real three-node cluster, which loses its primary in the middle of a match."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.shared import give_database, public_directory

pytestmark = pytest.mark.integration

HERE = Path(__file__).parent
SYSTEMS = {"this_system": {}, "without_linux_calls": {"PYTHONPATH": str(HERE / "without_linux")}}


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "system",
    [
        "this_system",
        pytest.param("without_linux_calls", marks=pytest.mark.linux("it imitates macOS")),
    ],
)
def test_a_match_survives_the_loss_of_its_primary(system: str) -> None:
    cs_cluster = Path(sys.executable).with_name("cs-cluster")
    with public_directory() as directory:
        give_database(directory / "state" / "gems" / "storage")
        done = subprocess.run(
            [sys.executable, "-P", HERE / "first_game.py", cs_cluster, str(free_ports(3)[0]), "--kill-node"],
            cwd=directory,
            env={**os.environ, "CS_STATE_DIR": str(directory / "state"), **SYSTEMS[system]},
            capture_output=True,
            encoding="utf-8",
            errors="replace",
        )
        assert done.returncode == 0, done.stdout + done.stderr
        logs = {log.stem: log.read_text("utf-8") for log in directory.glob("state/gems/log/*.log")}
    assert not {name: text for name, text in logs.items() if "Traceback" in text}
    assert ("forkserver" in logs) == (system == "this_system" and sys.platform == "linux")
