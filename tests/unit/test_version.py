"""The command line, the client packages and the changelog agree with `connserver.__version__`."""

from __future__ import annotations

import re
import shutil
import subprocess

import pytest
from click.testing import CliRunner
from packaging.version import Version

from connserver import __version__
from connserver.cli import group
from scripts.generate.copy_version import COPIES, LICENCES, with_current_version
from tests.support.commits import CHANGELOG, RELEASE_COMMITS, ROOT


def test_the_command_line_prints_the_version() -> None:
    assert CliRunner().invoke(group, ["--version"]).output == f"cs-cluster, version {__version__}\n"


@pytest.mark.parametrize("name", COPIES)
def test_the_copies_are_current(name: str) -> None:
    text = (ROOT / name).read_text(encoding="utf-8")
    assert text == with_current_version(name), "run .venv/bin/python scripts/generate/copy_version.py"


@pytest.mark.parametrize("name", LICENCES)
def test_a_client_that_is_copied_has_the_licence(name: str) -> None:
    assert (ROOT / name).read_bytes() == (ROOT / "LICENSE").read_bytes()


def test_the_changelog_begins_with_this_version_and_has_the_commits_of_all_others() -> None:
    """The simulator and the upgrade tests take the previous release from that table."""
    versions = re.findall(r"^## (\d\S+)", CHANGELOG, re.MULTILINE)
    assert versions == [__version__, *reversed(RELEASE_COMMITS)], "see docs/internals/release-checklist.md"
    assert versions == sorted(set(versions), key=Version, reverse=True)


@pytest.mark.skipif(not shutil.which("git"), reason="needs Git")
def test_the_version_is_raised_after_its_release() -> None:
    command = ["git", "tag", "--merged", "HEAD", "--no-contains", "HEAD", "--list", f"v{__version__}"]
    earlier_tag = subprocess.run(command, cwd=ROOT, capture_output=True, check=False).stdout
    assert not earlier_tag, f"{__version__} is released; finish docs/internals/release-checklist.md"
