"""Runs GDScript in native Godot, headless. The program is $GODOT, or `godot` in the PATH."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.godot.engine import with_class_list


@contextlib.contextmanager
def started(files: dict[str, bytes], *options: str) -> Iterator[subprocess.Popen[str]]:
    """Start Godot on a temporary project. Its home directory, and so `user://`, is temporary too."""
    name = os.environ.get("GODOT") or "godot"
    program = shutil.which(name)
    if program is None:
        pytest.skip(f"{name} is missing; set GODOT to Godot 4.4+, from `scripts/toolchains/fetch-godot DIR`")
    with tempfile.TemporaryDirectory() as home:
        project = Path(home) / "project"
        for path, data in files.items():
            (project / path).parent.mkdir(parents=True, exist_ok=True)
            (project / path).write_bytes(data)
        folders = dict.fromkeys(("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME"), home)
        with subprocess.Popen(
            [program, "--headless", "--path", str(project), *options],
            env=os.environ | folders,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()


@contextlib.contextmanager
def running(files: dict[str, bytes], *arguments: str) -> Iterator[list[str]]:
    """Run a project, and yield the lines that it prints."""
    printed: list[str] = []
    with started(with_class_list(files), "--", *arguments) as process:

        def collect() -> None:
            for line in process.stdout or ():
                printed.append(line.rstrip())

        reader = threading.Thread(target=collect)
        reader.start()
        try:
            yield printed
        finally:
            process.kill()
            reader.join()
