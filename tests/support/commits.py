"""Unpacks earlier commits from the Git history."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest

ROOT = Path(__file__).resolve().parents[2]


class CommitMissing(Exception):
    """This checkout does not have the commit."""


def unpack(commit: str, folder: Path, *paths: str) -> None:
    """Write the files of a commit into a folder: all of them, or only those below `paths`."""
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
