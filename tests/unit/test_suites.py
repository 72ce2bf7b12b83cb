"""The quick and the slow suite together are all tests, and --fail-on-skip lets no skip pass unnoticed."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import suites

FILES = {
    "unit/test_a.py": "def test_quick(): pass\n@pytest.mark.slow\ndef test_marked(): pass",
    "plugins/test_d.py": (
        "@pytest.mark.slow(after=1)\n@pytest.mark.parametrize('seed', [1, 2])\ndef test_seed(seed): pass"
    ),
    "unit/test_e.py": "@pytest.mark.parametrize('case', [1, 2])\ndef test_costly(case): pass",
    "unit/test_f.py": "def test_whole(): pass",
    "integration/test_b.py": "def test_by_directory(): pass",
    "skips/test_c.py": (
        "@pytest.mark.skipif(True, reason='no browser')\ndef test_skipped(): pass\n"
        f"def test_allowed(): pytest.skip('{suites.NOT_APPLICABLE}here')"
    ),
}
QUICK = {"quick", "seed[1]", "costly[1]"}
COSTLY = {"costly[2]", "whole"}
SLOW = {"marked", "by_directory", "seed[2]", *COSTLY}


def run(folder: Path, files: dict[str, str], platform: str, arguments: str) -> str:
    for name, code in files.items():
        (folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "tests" / name).write_text(f"import pytest\n{code}\n")
    plugin = Path(suites.__file__).read_text().replace("sys.platform", repr(platform))
    (folder / "tests" / "conftest.py").write_text(plugin)
    (folder / "tests/left_to_ci.txt").write_text(
        "tests/unit/test_e.py::test_costly 1\ntests/unit/test_f.py::test_whole\n"
    )
    (folder / "pytest.ini").write_text("[pytest]\ntestpaths = tests\n")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-rpfEs", *arguments.split()]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True).stdout


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(
    ("arguments", "passed", "failed"),
    [
        ("", QUICK, set()),
        ("--slow", SLOW, set()),
        ("--slow --fail-on-skip", SLOW, {"skipped"}),
        ("--all", QUICK | SLOW, set()),
        ("-m ci", COSTLY, set()),
        ("tests/unit", {"quick", "marked", "costly[1]", *COSTLY}, set()),
        ("-k directory", {"by_directory"}, set()),
    ],
)
def test_selection(arguments: str, passed: set[str], failed: set[str], tmp_path: Path) -> None:
    output = run(tmp_path, FILES, "linux", arguments)
    assert set(re.findall(r"^PASSED \S+::test_(\S+)", output, re.MULTILINE)) == passed, output
    assert set(re.findall(r"^(?:FAILED|ERROR) \S+::test_(\w+)", output, re.MULTILINE)) == failed, output
    assert (suites.LEFT_OUT in output) == (not arguments)


@pytest.mark.slow
def test_outside_linux_the_slow_suite_is_skipped_without_importing_it(tmp_path: Path) -> None:
    files = FILES | {
        "integration/test_b.py": "import only_on_linux",
        "integration/test_storage_loopback.py": "def test_portable(): pass",
    }
    output = run(tmp_path, files, "win32", "--all --fail-on-skip")
    assert set(re.findall(r"PASSED \S+::test_(\S+)", output)) == {*QUICK, *COSTLY, "portable"}, output
    assert "6 passed, 4 skipped in" in output and "the slow suite needs Linux" in output
