"""Finds the machine's Python for which the locked wheels most likely exist."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from . import REQUIRED_PYTHON, InstallError, host

RECOMMENDED = f"Python 3.{REQUIRED_PYTHON[1]} ({host.USUAL_BUILD})"

DESCRIBE = """
import importlib.util, json, platform, sys, sysconfig
setting = lambda name: sysconfig.get_config_var(name) or ""
libc, libc_version = platform.libc_ver()
print(json.dumps(dict(
    path=getattr(sys, "_base_executable", sys.executable),
    version=sys.version_info[:2],
    platform="macos-" + platform.machine() if sys.platform == "darwin" else sysconfig.get_platform(),
    glibc=[int(part) for part in libc_version.split(".")[:2]] if libc == "glibc" else [],
    has_musl="musl" in setting("SOABI"),
    is_free_threaded=bool(setting("Py_GIL_DISABLED")),
    is_optimized=sys.base_prefix == "/usr" or "--enable-optimizations" in setting("CONFIG_ARGS"),
    has_venv=all(map(importlib.util.find_spec, ("ensurepip", "venv"))),
)))
"""
PLATFORMS_WITH_WHEELS = ("linux-x86_64", "linux-aarch64", "macos-arm64", "win-amd64")


class Python(NamedTuple):
    path: str
    """Outside any virtual environment, because an activated .venv is about to be deleted."""
    version: tuple[int, ...]
    platform: str
    glibc: tuple[int, ...] = ()
    has_musl: bool = False
    is_free_threaded: bool = False
    is_optimized: bool = True
    """pyenv's builds lack profile-guided optimization, and take a tenth more time than a distribution's."""
    has_venv: bool = True

    @property
    def kind(self) -> str:
        """A description that is equal for Pythons that take the same wheels."""
        threading = "free-threaded " if self.is_free_threaded else ""
        glibc = f" with glibc {self.glibc[0]}.{self.glibc[1]}" if self.glibc else ""
        return f"{threading}Python 3.{self.version[1]} on {self.platform}{glibc}"

    @property
    def is_recommended(self) -> bool:
        is_usual_build = self.platform in PLATFORMS_WITH_WHEELS and not self.is_free_threaded
        return is_usual_build and self.version == REQUIRED_PYTHON


def describe(program: str) -> Python | None:
    """Return None for what is not a working Python 3, such as the Microsoft Store's stub."""
    try:
        output = subprocess.check_output(
            [program, "-I", "-c", DESCRIBE], stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        facts = json.loads(output.strip().rpartition(b"\n")[2])
    except (OSError, ValueError, subprocess.CalledProcessError):
        return None
    return Python(**{**facts, "version": tuple(facts["version"]), "glibc": tuple(facts["glibc"])})


def find_python() -> Python:
    """Return the best Python, or the first among equals. The variable PYTHON overrides the search."""
    chosen = os.environ.get("PYTHON", "").strip('"')
    programs = [shutil.which(chosen) or chosen] if chosen else dict.fromkeys(_programs())
    pythons = list(filter(None, map(describe, programs)))
    if usable := [python for python in pythons if python.version >= REQUIRED_PYTHON and not python.has_musl]:
        return max(usable, key=lambda python: (python.is_recommended, python.has_venv, python.is_optimized))
    if any(python.has_musl for python in pythons):
        raise InstallError("this needs a Linux with glibc, such as Debian; Alpine has musl")
    if pythons:
        newest = max(pythons, key=lambda python: python.version)
        problem = f"{newest.path} is Python 3.{newest.version[1]}, which is too old"
    else:
        problem = f"{chosen or 'python3'} is not a working Python 3"
    remedy = "and correct or unset the variable PYTHON" if chosen else "or set PYTHON to its path"
    raise InstallError(f"{problem}; install {RECOMMENDED}, {remedy}. See docs/install.md")


def _programs() -> Iterator[str]:
    for name in ("python3", f"python3.{REQUIRED_PYTHON[1]}", "python"):
        yield from _on_path(name)
    yield sys.executable
    yield from host.pythons_outside_path()


def _on_path(name: str) -> list[str]:
    files = (Path(folder, name + host.PROGRAM_SUFFIX) for folder in os.get_exec_path() if folder)
    return [str(file) for file in files if os.access(file, os.X_OK)]
