"""The npm packages that tests use, such as TypeScript. npm_project/package-lock.json pins all of them."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import shared


def run(folder: Path, *command: str) -> None:
    """Run npm or npx. Skips the test if it is missing, or cannot reach its registry."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"no {command[0]} in PATH; install Node.js")
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    output = done.stdout + done.stderr
    if re.search("npm (ERR!|error) code (ENOTFOUND|EAI_AGAIN|ECONNREFUSED|ETIMEDOUT)", output):
        pytest.skip("npm cannot reach its registry")
    assert done.returncode == 0, output


def installed_project() -> Path:
    """A read-only copy of npm_project with its packages, installed once per test run."""

    def install(folder: Path) -> None:
        source = Path(__file__).with_name("npm_project")
        shutil.copytree(source, folder, ignore=shutil.ignore_patterns("node_modules"), dirs_exist_ok=True)
        run(folder, "npm", "ci", "--no-audit", "--prefer-offline")

    return shared.once("npm", install)


def tsc() -> str:
    """The path of the TypeScript compiler."""
    return str(installed_project() / "node_modules/typescript/bin/tsc")
