"""Compiles C# programs with Mono."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

COMPILER, MONO = shutil.which("mcs"), shutil.which("mono")
needs_mono = pytest.mark.skipif(COMPILER is None or MONO is None, reason="no mcs and mono in PATH")


def compiled(target: Path, *sources: Path, define: str = "") -> list[str]:
    """Compile these C# files and folders, and return the command that runs them. A library is only built."""
    assert COMPILER is not None and MONO is not None
    files = [
        str(file) for source in sources for file in (source.glob("*.cs") if source.is_dir() else [source])
    ]
    options = ["-langversion:7.2", "-warnaserror", f"-out:{target}"]
    options += [f"-define:{define}"] * bool(define) + ["-target:library"] * (target.suffix == ".dll")
    subprocess.run([COMPILER, *options, *files], check=True)
    return [MONO, str(target)]
