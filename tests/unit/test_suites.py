"""The quick and the slow suite together are all tests, and --fail-on-skip lets no skip pass unnoticed."""

from __future__ import annotations

import re
import shutil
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
    "integration/test_b.py": "def test_by_directory(): pass",
    "skips/test_c.py": (
        "@pytest.mark.skipif(True, reason='no browser')\ndef test_skipped(): pass\n"
        f"def test_allowed(): pytest.skip('{suites.NOT_APPLICABLE}here')"
    ),
}


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(
    ("arguments", "passed", "failed"),
    [
        ("", {"quick", "seed[1]"}, set()),
        ("--slow", {"marked", "by_directory", "seed[2]"}, set()),
        ("--slow --fail-on-skip", {"marked", "by_directory", "seed[2]"}, {"skipped"}),
        ("--all", {"quick", "marked", "by_directory", "seed[1]", "seed[2]"}, set()),
        ("tests/unit", {"quick", "marked"}, set()),
        ("-k directory", {"by_directory"}, set()),
    ],
)
def test_selection(arguments: str, passed: set[str], failed: set[str], tmp_path: Path) -> None:
    for name, code in FILES.items():
        (tmp_path / "tests" / name).parent.mkdir(parents=True)
        (tmp_path / "tests" / name).write_text(f"import pytest\n{code}\n")
    shutil.copy(suites.__file__, tmp_path / "tests" / "conftest.py")
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\n")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-rpfE", *arguments.split()]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
    assert set(re.findall(r"^PASSED \S+::test_(\S+)", output, re.MULTILINE)) == passed, output
    assert set(re.findall(r"^(?:FAILED|ERROR) \S+::test_(\w+)", output, re.MULTILINE)) == failed, output
