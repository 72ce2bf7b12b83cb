"""Listeners on shared lists, in each library.

Each program applies `MESSAGES`, and keeps the changes that its listeners get. Only then does it print each
one, and modify it as far as the library allows. Its last line has the final state, and whether the third
message was applied without copying the unchanged items.
"""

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
LINES = [{"text": f"somebody has written line {n}", "tags": ["chat"]} for n in range(201)]
LOGS = [
    LINES[:200],
    LINES[1:],
    [LINES[200], *LINES[2:200], LINES[1]],
    [*LINES[2:50], *LINES[:3], *LINES[50:90], *LINES[99:200]],
    LINES[5:200],
    LINES[5:],
]
BAGS = [
    {"gold": 1, "items": LINES[:50]},
    {"gold": 1, "items": LINES[:51]},
    {"gold": 1, "items": LINES[1:52]},
    {"gold": 2, "items": LINES[1:53]},
    {"gold": 2, "items": LINES[2:53]},
    None,
    {"gold": 0, "items": LINES[:9]},
    {"gold": 0, "items": LINES[:10]},
]
STATES: list[Any] = [
    *({"log": log} for log in LOGS),
    *({"log": LOGS[-1], "bags": {"ann": bag} if bag else {}} for bag in BAGS),
]
DELTAS = [difference(*pair) for pair in pairwise([{}, *STATES])]
AFTER_RECONNECTING = [LINES[7:], LINES[8:]]
DELTAS += [
    {"all": True, "set": STATES[-1]},
    {"all": True, "set": STATES[-1] | {"log": AFTER_RECONNECTING[0]}},
    difference(*({"log": log} for log in AFTER_RECONNECTING)),
]
MESSAGES = [{"msg": "room.shared", "room": "a", **delta} for delta in DELTAS]
INPUT = "\n".join(map(json.dumps, MESSAGES))


def run(*command: str | Path) -> str:
    if shutil.which(command[0]) is None:
        pytest.skip(f"no {command[0]} in PATH")
    return subprocess.check_output(command, input=INPUT, text=True)


def check_listener(output: str) -> None:
    """A listener is called once per message, and never sees a list between two splices."""
    assert [len(message["splice"]) for message in MESSAGES[1:4]] == [2, 2, 4]
    *changes, (state, is_cheap) = (json.loads(line) for line in output.splitlines() if line.startswith("["))
    assert changes == [
        *([None, *pair] for pair in pairwise([None, *LOGS])),
        *(["ann", *pair] for pair in pairwise([None, *BAGS])),
        *([None, *pair] for pair in pairwise([LOGS[-1], *AFTER_RECONNECTING])),
    ]
    assert state == STATES[-1] | {"log": AFTER_RECONNECTING[-1]}
    assert is_cheap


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
