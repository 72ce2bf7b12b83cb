"""A backup that a command has unpacked does not outlast the command."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

PROGRAM = """
import signal, sys
from connserver.cli.host.backup_source import private_folder
with private_folder() as folder:
    print(folder, flush=True)
    signal.raise_signal(signal.Signals[sys.argv[1]])
"""


@pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")
@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_a_terminated_command_deletes_its_folder(tmp_path, name):
    command = [sys.executable, "-c", PROGRAM, name]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert str(tmp_path) in result.stdout
    assert not [*tmp_path.iterdir()]
