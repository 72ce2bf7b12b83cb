"""Runs the last release's own tests against the current code, as far as they use only public interfaces.

    python -m tests.compatibility.released_tests [pytest arguments]

A test may fail only if changed_results.toml lists it under an upgrade step, and must fail if it is listed.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from tests.compatibility.accepted_breaks import FILE, accepted_breaks
from tests.compatibility.public_tests import PublicTests
from tests.compatibility.upgrade_steps import apply_upgrade_steps, edit_samples
from tests.support.commits import RELEASE_COMMITS, ROOT, unpack

FOLDERS = ("tests/unit/connserver", "tests/unit/partition", "tests/plugins")
"""The other tests concern the repository, or start processes through internal harnesses."""
ACCELERATORS = ("tests.support.assembled", "tests.support.idle")
"""These helpers use internals only to save time, so their current versions are used."""


def prepare(release: str, folder: Path) -> None:
    """Write the public part of a release's tests into a folder, without the release's product."""
    unpack(release, folder)
    apply_upgrade_steps(folder / "tests")
    edit_samples(folder / "plugins")
    tests = PublicTests(folder, ACCELERATORS)
    for path in sorted(path for name in FOLDERS for path in (folder / name).rglob("test_*.py")):
        tests.reduce(".".join(path.relative_to(folder).with_suffix("").parts))
    for module in ACCELERATORS:
        name = f"{module.replace('.', '/')}.py"
        shutil.copy(ROOT / name, folder / name)
    for package in ("connserver", "partition", "gateway", "gossip"):
        shutil.rmtree(folder / package)
        (folder / package).symlink_to(ROOT / package)
    for name in ("connserver_plugins.py", "tests/conftest.py"):
        (folder / name).unlink()
    (folder / "pytest.ini").write_text("[pytest]\n", encoding="utf-8")  # a new warning is no break


def failures_of(release: str, arguments: list[str]) -> set[str]:
    """Run the tests, and return those that fail, each as `test_file::test_name`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        prepare(release, folder)
        report = folder / "report.xml"
        options = ["-q", "-n", "auto", "--tb=short", "--disable-warnings", f"--junitxml={report}"]
        environment = {**os.environ, "CS_STATE_DIR": str(folder / "state")}
        command = [sys.executable, "-m", "pytest", *options, *FOLDERS, *arguments]
        status = subprocess.run(command, cwd=folder, env=environment, check=False).returncode
        if status not in (0, 1):
            sys.exit(f"the tests of {release} could not run")
        return {
            f"{case.attrib['classname'].rpartition('.')[2]}::{case.attrib['name'].partition('[')[0]}"
            for case in ElementTree.parse(report).iter("testcase")
            if case.find("failure") is not None or case.find("error") is not None
        }


def main(arguments: list[str]) -> int:
    release = next(reversed(RELEASE_COMMITS))
    listed = {test for each in accepted_breaks() for test in each.tests}
    failed = failures_of(release, arguments)
    problems = [f"{test} fails; fix the code, or accept the break" for test in sorted(failed - listed)]
    if not arguments:
        problems += [f"{test} passes; remove its entry" for test in sorted(listed - failed)]
    for problem in problems:
        print(f"{problem} in {FILE.relative_to(ROOT)}")
    print(f"{release}: {len(failed)} tests fail, {len(failed & listed)} of them for an accepted break")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
