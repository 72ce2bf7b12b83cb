"""Code that an update has replaced is found in the processes that still run it."""

import shutil
import subprocess
from pathlib import Path

import pytest

from connserver import system

pytestmark = pytest.mark.linux("it reads /proc")


def test_a_replaced_program_of_a_child_is_named_if_it_is_the_systems(tmp_path: Path) -> None:
    for name in ("sh", "sh.dpkg-new"):
        shutil.copy("/bin/sh", tmp_path / name)
    command = [str(tmp_path / "sh"), "-c", "echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout and child.stdout.readline()
        assert system.replaced_libraries(str(tmp_path)) == []
        (tmp_path / "sh.dpkg-new").replace(tmp_path / "sh")
        assert system.replaced_libraries(str(tmp_path)) == ["sh"]
        assert "sh" not in system.replaced_libraries()
