"""The parts of the console's page that need no browser, and its libraries."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.console.page.canned import PAGE

HERE = Path(__file__).parent
NODE = shutil.which("node")
LIBRARIES = {
    "htm.mjs": "ab33dd3f38059b9be4d5f5350128eefb2356639c4e0bbe9d9e8b3ba75847e9e4",
    "preact.mjs": "948b322c19f2fe6f0e9a8ba7f893fe5336666f2c731809f108dcefe4f8b84911",
}


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_page_logic_passes_its_javascript_tests(tmp_path: Path) -> None:
    shutil.copytree(PAGE, tmp_path, dirs_exist_ok=True)
    shutil.copy(HERE / "logic.test.js", tmp_path)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    done = subprocess.run(
        [str(NODE), "logic.test.js"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_vendored_libraries_match_their_packages() -> None:
    folder = PAGE / "libraries"
    digests = {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in folder.glob("*.mjs")}
    assert digests == LIBRARIES, "see libraries/README.md"
    assert all((folder / f"{Path(name).stem}.LICENSE.txt").exists() for name in LIBRARIES)
