"""environment.sh, which gives servers and the image their Python."""

from __future__ import annotations

import os
import socket
import subprocess
from pathlib import Path

import pytest

from tests.deploy.dockerfile import ROOT
from tests.deploy.server import AS_ACCOUNT, NEW_ENVIRONMENT, SYSTEM_PYTHON, server_environment

pytestmark = pytest.mark.integration

SYSTEM_DATA = """
import os, ssl, zoneinfo
paths = ssl.get_default_verify_paths()
print(*map(os.path.realpath, (paths.cafile, paths.capath, zoneinfo.TZPATH[0])))
"""


def create(*arguments: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["sh", NEW_ENVIRONMENT, *arguments], capture_output=True, text=True, check=False)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_another_account_gets_the_systems_certificates_and_time_zones() -> None:
    def output(python: str | Path, program: str) -> str:
        return subprocess.check_output([*AS_ACCOUNT, "env", "-iC/", python, "-c", program], text=True)

    environment = server_environment()
    python = environment / "bin/python"
    assert output(python, SYSTEM_DATA) == output(SYSTEM_PYTHON, SYSTEM_DATA)
    assert output(python, "import orjson, readline, sys; print(*sys.version_info[:2])") == "3 15\n"
    assert not subprocess.check_output(["find", environment, "!", "-type", "l", "-perm", "/go=w"])


def test_an_existing_directory_is_not_touched(tmp_path: Path) -> None:
    (tmp_path / "in use").touch()
    done = create(tmp_path)
    assert done.returncode == 1 and "already exists" in done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["in use"]


def test_a_failed_download_names_the_remedy_and_leaves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    download = [server_environment() / "bin/pip", "download", "-q", "-d", tmp_path / "wheels"]
    lines = (ROOT / "requirements/base.lock").read_text().splitlines()
    pin = next(line for line in lines if line.startswith("py-rattler==")).split()[0]
    subprocess.run([*download, pin], check=True)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path / "wheels"))
    monkeypatch.setenv("HOME", str(tmp_path))  # without cached packages
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{refusing.getsockname()[1]}")
        done = create(tmp_path / "environment")
    assert done.returncode and "can reach https://conda.anaconda.org/conda-forge/" in done.stderr
    assert not (tmp_path / "environment").exists()
