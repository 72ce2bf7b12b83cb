"""The installer explains why the real pip found no wheel. The package index is a local directory."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

import pytest

from scripts.installer import InstallError
from scripts.installer.environment import Environment
from scripts.installer.pythons import Python
from scripts.installer.wheels import Pip
from tests.support.plugin_folders import write_files

pytestmark = [pytest.mark.integration, pytest.mark.ci]


@pytest.mark.parametrize(
    ("offered", "is_online", "message"),
    [
        ("fast_dice-1.0.tar.gz", True, "fast-dice 1.0 has no wheel for Python 3.15 on linux-riscv64"),
        ("fast_dice-1.0-cp27-cp27m-win32.whl", True, "fast-dice 1.0 has no wheel"),
        ("fast_dice-1.0.1.tar.gz", True, "does not offer fast-dice 1.0;"),
        ("fast_dice-1.0.tar.gz", False, "check the network"),
    ],
)
def test_a_failure_names_its_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, offered: str, is_online: bool, message: str
) -> None:
    lock = f"fast-dice==1.0 ; python_version > '3' --hash=sha256:{'0' * 64}"
    write_files(tmp_path, {"pyproject.toml": "", "requirements/base.lock": lock})
    write_files(tmp_path, {"index/fast-dice/index.html": f'<a href="{offered}">{offered}</a>'})
    for name in [name for name in os.environ if name.startswith("PIP_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_INDEX_URL", (tmp_path / "index").as_uri())
    environment = Environment(tmp_path)
    environment.python = Path(sys.executable)
    with socket.socket() as refusing, pytest.raises(InstallError, match=message):
        if not is_online:  # a second index, which may have the wheel
            refusing.bind(("127.0.0.1", 0))
            monkeypatch.setenv("PIP_EXTRA_INDEX_URL", f"http://127.0.0.1:{refusing.getsockname()[1]}/")
            monkeypatch.setenv("PIP_RETRIES", "0")
        Pip(environment, Python(sys.executable, (3, 15), "linux-riscv64"), may_compile=False).install_lock()
