"""A fresh clone under Wine, driven from Linux through `cs.cmd`.

`scripts/trials/try-windows` runs these tests.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.suites import NOT_APPLICABLE
from tests.support.source_tree import ROOT

HOME = "Zoë's 游戏 (new)"
"""Spaces, a letter of the ANSI code page, and two outside it."""


@dataclass
class Windows:
    wine: Path
    clone: Path
    state: Path

    def start(self, *arguments, cwd=None, environment=None, stdout=subprocess.PIPE, **options):
        variables = {
            name: value for name, value in os.environ.items() if not name.startswith(("PYT", "TESTS_"))
        }
        variables |= {"CS_STATE_DIR": rf"C:\{HOME}\state", **(environment or {})}
        if "PIP_CERT" in variables:
            variables["PIP_CERT"] = f"Z:{variables['PIP_CERT']}"
        script = r"..\cs.cmd" if cwd else r".\cs.cmd"
        return subprocess.Popen(
            [self.wine, "cmd", "/c", script, *map(str, arguments)],
            cwd=cwd or self.clone,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
            **options,
        )

    def cs(self, *arguments, status=0, **options):
        """Run `cs.cmd` in the clone, or in a game's directory below it, and return its output."""
        with self.start(*arguments, **options) as process:
            output = process.stdout.read()
        print(f"> cs.cmd {' '.join(map(str, arguments))}\n{output}")
        assert process.returncode == status, output
        return output

    def ask(self, *arguments, **options):
        """Return the JSON document that a command prints after its progress."""
        output = self.cs(*arguments, "--json", **options)
        return json.loads(output[output.index("{") :])


@pytest.fixture(scope="session")
def windows():
    if "WINE_DIR" not in os.environ:
        pytest.skip(f"{NOT_APPLICABLE}scripts/trials/try-windows runs it under Wine")
    folder = Path(os.environ["WINE_DIR"])
    home = folder / "prefix" / "drive_c" / HOME
    shutil.rmtree(home, ignore_errors=True)
    subprocess.run(["git", "clone", "-qc", "core.autocrlf=true", ROOT, home / "connserver"], check=True)
    # Keep Wine running between commands: to its programs, a new server is a reboot.
    subprocess.run([folder / "wineserver", "--persistent"], check=True)
    try:
        subprocess.run(
            [folder / "wine", "wineboot"], check=True
        )  # or its services would keep a command's pipe open
        machine = Windows(folder / "wine", home / "connserver", home / "state")
        machine.cs("--version")
        yield machine
    finally:
        subprocess.run([folder / "wineserver", "--kill"], check=False)
