"""The commands in the documents work, in a fresh copy of the source tree.

The page on the demo cluster starts it. The pages on plugins, undo and operations use it, and the last of them
stops it.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.native import compiler, folder
from tests.support.ports import is_free

ROOT = Path(__file__).resolve().parent.parent.parent
PORTS = (8080, 9000, 9001, 9002, 9370)
"""Those that the pages use."""


@pytest.fixture(scope="module", autouse=True)
def ports_of_the_pages() -> None:
    """The commands run as they are written, so they would fail beside a cluster that uses these ports."""
    for port in PORTS:
        if not is_free(port):
            pytest.skip(f"the pages use port {port}, which is in use: stop that program, or run `./cs down`")


@pytest.mark.integration
@pytest.mark.timeout(1200)
def test_all_documented_commands_work() -> None:
    done = subprocess.run(
        [
            sys.executable,
            str(ROOT / "scripts" / "readme-blocks"),
            "README.md",
            "docs/demo-cluster.md",
            "docs/plugins.md",
            "docs/undo.md",
            "docs/operations.md",
            "docs/tutorial.md",
        ],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=1150,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.integration
@pytest.mark.timeout(600)
def test_documented_http_commands_work() -> None:
    done = subprocess.run(
        [sys.executable, str(ROOT / "scripts" / "readme-blocks"), "docs/http.md"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=550,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.integration
@pytest.mark.timeout(900)
def test_documented_cpp_plugin_commands_work(tmp_path: Path) -> None:
    """Runs in an empty folder, because the page is for users who have installed the package."""
    fast = folder() / "without-optimization"
    fast.write_text(f'#!/bin/sh\nexec {shlex.join(compiler())} "$@" -O0\n')
    fast.chmod(0o755)
    done = subprocess.run(
        [sys.executable, str(ROOT / "scripts" / "readme-blocks"), "docs/native.md", "--tree", str(tmp_path)],
        cwd=ROOT,
        env={**os.environ, "CXX": str(fast), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        timeout=850,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
