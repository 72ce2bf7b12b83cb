"""The commands in the documents work, in a fresh copy of the source tree.

They run as written, with their fixed ports, so each test has a network namespace of its own.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from connserver.storage.account import own_account
from connserver.storage.programs import find_programs
from tests.support import shared
from tests.support.native import compiler, folder
from tests.support.network import private_loopback
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1200)]


def run_pages(*arguments: str | Path, **variables: str) -> None:
    postgres = find_programs(own_account(), shared.folder())  # nothing can be downloaded in the namespace
    done = subprocess.run(
        [*private_loopback(), sys.executable, "scripts/trials/readme-blocks", *arguments],
        cwd=ROOT,
        env={
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{postgres}:{os.environ['PATH']}",
            **variables,
        },
        capture_output=True,
        text=True,
        timeout=1150,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.ci
def test_the_commands_of_the_readme_work() -> None:
    run_pages("README.md")


def test_the_commands_for_the_demo_cluster_work() -> None:
    """The first page starts the cluster, and the last one stops it."""
    pages = ("demo-cluster", "plugins", "undo", "monitoring", "backups", "operations")
    run_pages(*(f"docs/{page}.md" for page in pages))


@pytest.mark.parametrize("page", ["tutorial.md", "http.md"])
def test_the_commands_of_a_guide_work(page: str) -> None:
    run_pages(f"docs/{page}")


def test_documented_cpp_plugin_commands_work(tmp_path: Path) -> None:
    """Runs in an empty folder, because the page is for users who have installed the package."""
    fast = folder() / "without-optimization"
    fast.write_text(f'#!/bin/sh\nexec {shlex.join(compiler())} "$@" -O0\n')
    fast.chmod(0o755)
    run_pages("docs/reference/native.md", "--tree", tmp_path, CXX=str(fast))
