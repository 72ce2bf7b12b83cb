"""Unpacks releases and other commits from the Git history."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest

ROOT = Path(__file__).resolve().parents[2]
CHANGELOG = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
OTHER_PYTHON = "RELEASE_PYTHON"
"""The environment variable that names the Python of a release, if that is not the tests' own."""

RELEASE_COMMITS = dict(reversed(re.findall(r"^\| ([\d.]+) \| `([0-9a-f]+)` \|", CHANGELOG, re.MULTILINE)))
"""The commit of each release by its number, oldest first, from the changelog's table."""


class CommitMissing(Exception):
    """This checkout does not have the commit."""


def unpack(revision: str, folder: Path, *paths: str) -> None:
    """Write the files of a release or commit into a folder: all of them, or only those below `paths`."""
    commit = RELEASE_COMMITS.get(revision, revision)
    command = ["git", "-C", str(ROOT), "archive", "--format=tar", commit, *paths]
    try:
        done = subprocess.run(command, capture_output=True, check=False)
        reason = done.stderr.decode().strip()
    except OSError as error:
        reason = f"git: {error.strerror}"
    else:
        if done.returncode == 0:
            folder.mkdir(parents=True, exist_ok=True)
            subprocess.run(["tar", "-x", "-C", str(folder)], input=done.stdout, check=True)
            return
    raise CommitMissing(
        f"commit {commit} is not in this checkout ({reason}); in a shallow clone run "
        "`git fetch --unshallow`, instead of a downloaded archive use `git clone`"
    )


def skip_without(missing: CommitMissing) -> NoReturn:
    """Skip the test that needs the missing commit, or fail it if CI=true."""
    if os.environ.get("CI") == "true":
        pytest.fail(str(missing))
    pytest.skip(str(missing))
