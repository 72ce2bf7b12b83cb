"""Runs docs/several-machines.md verbatim. Each machine is a network namespace with its own folder.

One client stays connected while a single-machine cluster grows and goes through every change. Another writes
to a single-machine cluster until it is stopped and moved to three machines. Every acknowledged write must
survive.
"""

from __future__ import annotations

import json
import os
import runpy
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psycopg
import pytest

from tests.support.cluster import wait_for
from tests.support.network import machines, possible

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/several-machines.md"
ADDRESSES = {
    "first": "10.77.0.11",
    "second": "10.77.0.12",
    "third": "10.77.0.13",
    "fourth": "10.77.0.14",
    "fifth": "10.77.0.15",
    "other": "10.77.0.10",
}
EACH = ("first", "second", "third")
LATER = ("fourth", "fifth")
PLACES = {"each": EACH, "others": EACH[1:], "": ()}
"""Where blocks run that do not name one machine."""
LATE = ("Adding and removing nodes", "Splitting a group")
"""Sections that run after those that follow them, which name the first three machines."""
LAST = ("Migrating from the embedded PostgreSQL",)

SCP = """#!/bin/sh
for target; do :; done
while [ $# -gt 1 ]; do
  case $1 in -*) ;; *) cp -pr "$1" "$MACHINES/${target%%:*}/${target#*:}" ;; esac
  shift
done
"""
RELAY = """
import asyncio, sys

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def accept(*near):
    far = await asyncio.open_unix_connection(sys.argv[2])
    await asyncio.gather(copy(near[0], far[1]), copy(far[0], near[1]), return_exceptions=True)

async def main():
    await (await asyncio.start_server(accept, sys.argv[1], 5432)).serve_forever()

asyncio.run(main())
"""
"""PostgreSQL as another machine: forwards connections to a socket on this one."""
TALK = """
import asyncio, sys
from connserver.client import Client

async def main():
    async with Client(*sys.argv[1:], user="alice") as me:
        room = await me.join("lobby")
        stop = asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
        number = 0
        while not stop.done():
            await room.send(number=number)
            number += 1
            print(number, flush=True)
            await asyncio.sleep(0.2)

asyncio.run(main())
"""
"""Sends messages until its input ends. It fails if one of them is refused."""
ALONE = """
[cluster]
name = "world"

[auth]
allow_anonymous = true

[[nodes]]
name = "n1"
gateways = ["10.77.0.11:9000"]

[[plugins]]
path = "plugins/chat"
"""
NODE = """
[[nodes]]
name = "n{0}"
host = "10.77.0.1{0}"
gateways = ["10.77.0.1{0}:9000"]
"""
STORAGE = """partition_groups = 2

[storage]
dsn = "host=10.77.0.10 user=connserver dbname=world"

[auth]"""
WRITE = """
import asyncio, sys
from connserver.client import Client

async def main():
    async with Client(*sys.argv[1:], user="alice") as me:
        room = await me.join("lobby")
        while True:
            print(await room.send(), flush=True)
            await asyncio.sleep(0.01)

asyncio.run(main())
"""
"""Prints the place of each message in the room's order when it is acknowledged."""


class Machines:
    """The machines of the cluster, and another one with PostgreSQL and the client."""

    def __init__(self, folder: Path, inside: dict[str, list[str]]) -> None:
        self.folder = folder
        self._inside = inside
        programs = folder / "bin"
        programs.mkdir()
        (programs / "scp").write_text(SCP)
        (programs / "scp").chmod(0o755)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CS_")}
        path = f"{programs}:{Path(sys.executable).parent}:{inherited['PATH']}"
        self._environment = {**inherited, "PATH": path, "MACHINES": str(folder), "NO_COLOR": "1"}
        for name in (*EACH, *LATER):
            (folder / ADDRESSES[name] / "world").mkdir(parents=True)

    def world(self, machine: str) -> Path:
        """The folder of a machine in which the page's commands run."""
        return self.folder / ADDRESSES[machine] / "world"

    def start(self, machine: str, *command: str, **options: Any) -> subprocess.Popen[str]:
        """Start a program on a machine."""
        return subprocess.Popen(
            [*self._inside[machine], *command],
            env={**self._environment, "CS_STATE_DIR": str(self.folder / ADDRESSES[machine] / "state")},
            text=True,
            **options,
        )

    def run(self, machine: str, script: str) -> tuple[int, str]:
        """Run a script on a machine; returns its status and output."""
        output = self.folder / "output"
        with output.open("w") as stream:  # not a pipe, which the cluster would keep open
            process = self.start(
                machine,
                *("sh", "-e", "-c", script),
                cwd=self.world(machine),
                stdin=subprocess.DEVNULL,
                stdout=stream,
                stderr=subprocess.STDOUT,
            )
            status = process.wait(300)
        return status, output.read_text()

    def logged(self, text: str) -> list[str]:
        """The lines with this text in the logs of all machines."""
        logs = self.folder.glob("*/state/*/log/*.log")
        return [line for log in logs for line in log.read_text().splitlines() if text in line]


@pytest.fixture
def three(postgres: str) -> Iterator[Machines]:
    if not possible():
        pytest.skip("needs root and network namespaces")
    info = psycopg.conninfo.conninfo_to_dict(postgres)
    with (
        TemporaryDirectory(prefix="cs-") as folder,
        psycopg.connect(postgres, autocommit=True) as connection,
        machines(**ADDRESSES) as inside,
    ):
        connection.execute("CREATE DATABASE world")
        Path(folder).chmod(0o711)  # for the account of an embedded PostgreSQL
        created = Machines(Path(folder), inside)
        created.start(
            "other", sys.executable, "-c", RELAY, ADDRESSES["other"], f"{info['host']}/.s.PGSQL.5432"
        )
        yield created


def run_blocks(page: Machines, tools: dict[str, Any], before: dict[str, Callable[[], None]]) -> None:
    """Run all code blocks of the page. `before` has extra actions to run before the block with a given
    text.
    """
    heads = {}
    for number, line in enumerate(PAGE.read_text().splitlines(), 1):
        if line.startswith("## "):
            heads[number] = line.removeprefix("## ")
    assert {*LATE, *LAST} <= {*heads.values()}

    def turn(block: Any) -> int:
        head = heads[max(number for number in heads if number < block.line)]
        return (head in LATE) + 2 * (head in LAST)

    for block in sorted(tools["blocks_of"](PAGE), key=turn):
        text = "\n".join(block.lines)
        for known, action in before.items():
            if known in text:
                action()
        if block.language == "toml":  # with one group, which needs a quarter of the processes
            text = text.replace("[cluster]", "[cluster]\npartition_groups = 1")
            (page.world("first") / "cluster.toml").write_text(text)
        where = block.options.get("on", "")
        for machine in PLACES.get(where, (where,)):
            steps = tools["steps_of"](block) if block.language == "console" else [(text, [])]
            for command, shown in steps:
                status, output = page.run(machine, command)
                assert status == 0, f"{PAGE.name}:{block.line} on {machine}:\n{output}"
                assert tools["missing_line"](shown, output) is None, output


@pytest.mark.integration
@pytest.mark.timeout(1_800)
def test_the_documented_three_machine_setup_works(three: Machines, postgres: str) -> None:
    talking: list[subprocess.Popen[str]] = []

    def talk() -> None:
        gateways = [f"{ADDRESSES[name]}:9000" for name in EACH]
        command = (sys.executable, "-c", TALK, *gateways)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        talking.append(three.start("other", *command, **pipes))
        assert talking[0].stdout is not None
        assert talking[0].stdout.readline() == "1\n"

    def begin_alone() -> None:
        """The machines have done their part, and the first one runs a cluster by itself."""
        output, errors = talking[0].communicate("", timeout=60)
        assert talking[0].returncode == 0, errors
        assert len(output.splitlines()) > 10
        assert three.logged("another secret") == []
        for machine in (*EACH, *LATER):
            assert three.run(machine, "cs-cluster down; rm -r cluster.* $CS_STATE_DIR")[0] == 0
        with psycopg.connect(postgres, autocommit=True) as connection:
            connection.execute("DROP DATABASE world WITH (FORCE)")
            connection.execute("CREATE DATABASE world")
        (three.world("first") / "cluster.toml").write_text(ALONE)
        shutil.copytree(ROOT / "plugins/chat", three.world("first") / "plugins/chat")
        status, output = three.run("first", "cs-cluster up --detach")
        assert status == 0, output
        stream = written.open("w")
        command = (sys.executable, "-c", WRITE, f"{ADDRESSES['first']}:9000")
        talking.append(three.start("other", *command, stdout=stream, stderr=subprocess.DEVNULL))
        wait_for("acknowledged messages", lambda: len(written.read_text().splitlines()) > 50)

    def change_file() -> None:
        talking[1].kill()
        talking[1].wait()
        shared = ALONE[: ALONE.index("[[nodes]]")] + ALONE[ALONE.index("[[plugins]]") :]
        shared = shared.replace('name = "world"', 'name = "larger"').replace("[auth]", STORAGE)
        nodes = "".join(NODE.format(number) for number in (1, 2, 3))
        (three.world("first") / "cluster.toml").write_text(shared + nodes)

    written = three.folder / "written"
    before = {"node add n2": talk, "cs-cluster backup": begin_alone, "scp -pr": change_file}
    run_blocks(three, runpy.run_path(str(ROOT / "scripts/readme-blocks")), before)
    acknowledged = int(written.read_text().splitlines()[-1])
    status, output = three.run("third", "cs-cluster room list --json")
    assert status == 0, output
    (room,) = json.loads(output)["rooms"]
    assert acknowledged <= room["seq"] <= acknowledged + 1
    assert three.run("third", "cs-cluster check")[0] == 0

    secret = three.world("third") / "cluster.secret"
    assert three.run("third", "cs-cluster down")[0] == 0
    secret.write_text("x" * 43)
    status, output = three.run("third", "cs-cluster up cluster.toml --detach")
    assert status == 1, output
    assert f"has another secret than node n3, so they cannot connect. Copy {secret}" in output
    alert = 'event=alert.raised about=node:n3 severity=critical text="Node n3 has another secret'
    wait_for("an alert at the others", lambda: three.logged(alert))
