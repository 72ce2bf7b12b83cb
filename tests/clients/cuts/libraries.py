"""Builds and starts the puppet of each library. One process plays all of a library's seeds."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.clients import mono
from tests.clients.godot import engine
from tests.compatibility.releases import Release
from tests.support.cluster import ROOT, START_S

PUPPETS = Path(__file__).with_name("puppets")
GODOT = os.environ.get("GODOT") or "godot"


def _python(folder: Path, source: Path = ROOT) -> list[str]:
    return ["env", f"PYTHONPATH={source}", sys.executable, "-P", str(PUPPETS / "puppet.py")]


def _javascript(folder: Path, source: Path = ROOT) -> list[str]:
    module = shutil.copy(source / "connserver/client/connserver.min.js", folder / "connserver.mjs")
    return ["node", "--experimental-websocket", "--no-warnings", str(PUPPETS / "puppet.mjs"), str(module)]


def _godot(folder: Path) -> list[str]:
    files = {
        path: data for path, data in engine.project(engine.LIBRARY).items() if path.startswith("addons/")
    }
    files |= {name: (engine.HERE / name).read_bytes() for name in ("project.godot", "main.tscn")}
    files["driver.gd"] = (PUPPETS / "puppet.gd").read_bytes()
    for path, data in engine.with_class_list(files).items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(data)
    return ["env", f"XDG_DATA_HOME={folder}", GODOT, "--headless", "--no-header", "--path", str(folder), "--"]


def _csharp(folder: Path) -> list[str]:
    return mono.compiled(folder / "puppet.exe", PUPPETS / "Puppet.cs", ROOT / "clients/unity/Runtime")


def _cpp(folder: Path) -> list[str]:
    flags = ["-std=c++17", "-fno-exceptions", "-D_GLIBCXX_ASSERTIONS", "-pthread", f"-I{ROOT}/clients/cpp"]
    subprocess.run(["g++", *flags, PUPPETS / "puppet.cpp", "-o", folder / "puppet"], check=True)
    return [str(folder / "puppet")]


@dataclass(frozen=True)
class Library:
    build: Callable[[Path], list[str]]
    """Builds the puppet in an empty folder, and returns its command, which lacks the port to connect to."""
    programs: tuple[str, ...] = ()
    has_worlds: bool = True

    @property
    def missing_programs(self) -> list[str]:
        return [program for program in self.programs if not shutil.which(program)]


LIBRARIES = {
    "python": Library(_python),
    "javascript": Library(_javascript, ("node",)),
    "godot": Library(_godot, (GODOT,)),
    "csharp": Library(_csharp, ("mcs", "mono")),
    "cpp": Library(_cpp, ("g++",), has_worlds=False),
    "released-python": Library(lambda folder: _python(folder, Release.last().folder)),
    "released-javascript": Library(lambda folder: _javascript(folder, Release.last().folder), ("node",)),
}


class Puppet:
    """The connection to a running puppet, which carries JSON lines."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.listeners: dict[str, Callable[[str, int, Any], None]] = {}
        """Receive the reports of each player."""
        self._reader = reader
        self._writer = writer

    def send(self, **command: object) -> None:
        self._writer.write(json.dumps(command).encode() + b"\n")

    async def read_reports(self, library: str, output: Path) -> None:
        with contextlib.closing(self._writer), contextlib.suppress(ConnectionError):
            async for line in self._reader:
                report = json.loads(line)
                if listener := self.listeners.get(report["player"]):
                    listener(report["kind"], int(report["about"]), report["value"])
        raise AssertionError(f"the puppet of {library} has ended: {output.read_text()}")


@contextlib.asynccontextmanager
async def running_puppet(library: str, command: list[str], output: Path) -> AsyncIterator[Puppet]:
    """Start a puppet that prints to the file `output`. If it ends early, the block fails."""
    connected: asyncio.Future[Puppet] = asyncio.Future()
    server = await asyncio.start_server(lambda *pair: connected.set_result(Puppet(*pair)), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    with contextlib.closing(server), output.open("w") as file:
        process = await asyncio.create_subprocess_exec(*command, str(port), stdout=file, stderr=file)
        try:
            await asyncio.wait([connected], timeout=START_S)
            assert connected.done(), f"the puppet of {library} has not connected: {output.read_text()}"
            async with asyncio.TaskGroup() as tasks:
                reading = tasks.create_task(connected.result().read_reports(library, output))
                yield connected.result()
                reading.cancel()
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()
