"""Runs mypy on a program that uses ConnServer."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def mypy(folder: Path, *files: str) -> list[tuple[str, int]]:
    """The lines with errors."""
    cache = ["--config-file", str(ROOT / "pyproject.toml"), "--cache-dir", str(ROOT / ".mypy_cache")]
    command = [sys.executable, "-m", "mypy", "--strict", *cache, *files]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode < 2 and not done.stderr, done.stdout + done.stderr
    return [(name, int(line)) for name, line in re.findall(r"^(\S+):(\d+): error", done.stdout, re.MULTILINE)]
