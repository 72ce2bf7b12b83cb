"""Each library applies all splices of a message before it tells a listener."""

from __future__ import annotations

import json
import shutil
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from connserver.protocol.shared_changes import difference
from tests.clients.godot import engine, native
from tests.clients.mono import compiled, needs_mono
from tests.compatibility.releases import output_of, run_python
from tests.support.commits import ROOT

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).with_name("splices")
LINES = [{"text": f"somebody has written line {n}"} for n in range(201)]
LOGS = [
    LINES[:200],
    LINES[1:],
    [LINES[200], *LINES[2:200], LINES[1]],
    [*LINES[2:50], *LINES[:3], *LINES[50:90], *LINES[99:200]],
]
STATES: list[Any] = [{"log": log} for log in LOGS]
MESSAGES = [{"msg": "room.shared", "room": "a", **difference(*pair)} for pair in pairwise([{}, *STATES])]
INPUT = "\n".join(map(json.dumps, MESSAGES))


def run(*command: str | Path) -> str:
    if shutil.which(command[0]) is None:
        pytest.skip(f"no {command[0]} in PATH")
    return subprocess.check_output(command, input=INPUT, text=True)


def check_listener(output: str) -> None:
    """A listener is called once per message, and never sees a list between two splices."""
    assert [len(message["splice"]) for message in MESSAGES[1:]] == [2, 2, 4]
    calls = [tuple(json.loads(line)) for line in output.splitlines() if line.startswith("[")]
    assert calls == list(pairwise([None, *LOGS])), output[:1000]


def test_python() -> None:
    done = run_python("-P", PROGRAMS / "listen.py", stdin=INPUT)
    check_listener(output_of(done))


def test_javascript(tmp_path: Path) -> None:
    library, program = ROOT / "connserver/client/connserver.js", tmp_path / "listen.mjs"
    program.write_bytes(library.read_bytes() + (PROGRAMS / "listen.js").read_bytes())
    check_listener(run("node", program))


@needs_mono
def test_unity(tmp_path: Path) -> None:
    check_listener(run(*compiled(tmp_path / "listen.exe", ROOT / "clients/unity/Runtime", PROGRAMS)))


def test_cpp(tmp_path: Path) -> None:
    library, program = ROOT / "clients/cpp", tmp_path / "listen"
    run(
        "g++",
        "-std=c++17",
        "-fno-access-control",
        "-pthread",
        f"-I{library}",
        PROGRAMS / "listen.cpp",
        "-o",
        program,
    )
    check_listener(run(program))


def test_godot() -> None:
    files = engine.project(ROOT / "clients/godot", PROGRAMS)
    files |= {"project.godot": b"config_version=5\n", "messages.txt": INPUT.encode()}
    with native.started(engine.with_class_list(files), "--script", "listen.gd", "--quit") as godot:
        check_listener(godot.communicate()[0])
