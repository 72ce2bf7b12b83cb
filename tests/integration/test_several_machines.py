"""Runs docs/several-machines.md and its reference verbatim. Each machine is a network namespace.

One client stays connected while a single-machine cluster leaves the embedded PostgreSQL, grows and goes
through every change. Every acknowledged write must survive.
"""

from __future__ import annotations

import json
import os
import re
import runpy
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
PAGES = (ROOT / "docs/reference/several-machines.md", ROOT / "docs/several-machines.md")
"""The reference builds the cluster by hand. tests/deploy runs the guide's `deploy`."""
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
TOKEN = "cs1_…"
LOCAL_NODES = '\n[[nodes]]\nname = "n2"\n[[nodes]]\nname = "n3"\n'
"""A new game has three nodes, which the first invitation reduces to one."""
EDITOR = "sed -i 's/^files = .*/&\\nkeepalive_ms = 20000/'"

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
            number = await room.send(number=number)
            print(number, flush=True)
            await asyncio.sleep(0.2)

asyncio.run(main())
"""
"""Sends messages until its input ends, and prints their places in the room's order. Fails at a refusal."""
FETCH = """
import http.client, sys
connection = http.client.HTTPConnection(sys.argv[1], 9000)
connection.request("GET", "/")
print(connection.getresponse().read())
"""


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
        self._environment = {
            **inherited,
            "PATH": path,
            "MACHINES": str(folder),
            "NO_COLOR": "1",
            "VISUAL": EDITOR,
        }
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

    def node_events(self) -> str:
        """The latest changes of the nodes' states, because the logs are deleted with the machines."""
        return "\n".join(sorted(self.logged("event=node."))[-40:])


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
    """Run all code blocks of the pages. `before` has extra actions to run before the command with a given
    text.
    """
    tokens: list[str] = []
    for file, block in ((each, block) for each in PAGES for block in tools["blocks_of"](each)):
        text = "\n".join(block.lines)
        if block.language == "toml":
            (page.world("first") / "cluster.toml").write_text(text + LOCAL_NODES)
        where = block.options.get("on", "")
        for machine in PLACES.get(where, (where,)):
            lines = [(line, []) for line in block.lines]
            for command, shown in tools["steps_of"](block) if block.language == "console" else lines:
                for known, action in before.items():
                    if known in command:
                        action()
                typed = command.replace(TOKEN, tokens.pop(0)) if TOKEN in command else command
                status, output = page.run(machine, typed)
                tokens += re.findall(r"cs1_\S+", output)
                assert status == 0, f"{file}:{block.line} on {machine}:\n{output}\n{page.node_events()}"
                assert tools["missing_line"](shown, output) is None, output


@pytest.mark.integration
@pytest.mark.timeout(1_800)
def test_the_documented_three_machine_setup_works(three: Machines) -> None:
    talking: list[subprocess.Popen[str]] = []

    def talk() -> None:
        gateways = [f"{ADDRESSES[name]}:9000" for name in EACH]
        command = (sys.executable, "-c", TALK, *gateways)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        talking.append(three.start("other", *command, **pipes))
        assert talking[0].stdout is not None
        assert talking[0].stdout.readline().strip().isdigit()

    def page_of(machine: str) -> str:
        return three.run(machine, f"{sys.executable} -c '{FETCH}' {ADDRESSES[machine]}")[1]

    def change_page() -> None:
        status = json.loads(three.run("first", "cs-cluster status --json")[1])
        assert [(node["name"], node["state"]) for node in status["nodes"]] == [
            (name, "alive") for name in ("n1", "n2", "n3")
        ]
        assert all("first version" in page_of(machine) for machine in EACH)
        (three.world("second") / "web/index.html").write_text("second version")

    def apply_stale_file() -> None:
        status, output = three.run("third", "cs-cluster apply --yes")
        assert status == 0 and "Nothing has changed" in output and "cluster.toml is stale" in output, output

    (three.world("first") / "web").mkdir()
    (three.world("first") / "web/index.html").write_text("first version")
    before = {"storage move": talk, "files publish": change_page, "config pull": apply_stale_file}
    run_blocks(three, runpy.run_path(str(ROOT / "scripts/trials/readme-blocks")), before)

    def are_routes_ready() -> bool:
        status, output = three.run("fourth", "cs-cluster group list --json")
        return status == 0 and all(route["state"] == "ready" for route in json.loads(output)["routes"])

    def last_place() -> int:
        wait_for("ready routes", are_routes_ready)  # the last command ran on another machine
        status, output = three.run("fourth", "cs-cluster room list --json")
        assert status == 0, output
        (room,) = json.loads(output)["rooms"]
        return int(room["seq"])

    output, errors = talking[0].communicate("", timeout=60)
    assert talking[0].returncode == 0, errors
    places = [int(line) for line in output.splitlines()]
    assert len(places) > 10 and places == list(range(places[0], places[-1] + 1))
    assert places[-1] <= last_place() <= places[-1] + 1
    assert three.logged("a different cluster secret") == []
    assert "keepalive_ms = 20000" in three.run("fifth", "cs-cluster config show")[1]
    assert all("second version" in page_of(machine) for machine in ("first", *LATER))
    assert three.run("fourth", "cs-cluster check")[0] == 0

    secret = three.world("fourth") / "cluster.secret"
    assert three.run("fourth", "cs-cluster down")[0] == 0
    secret.write_text("x" * 43)
    status, output = three.run("fourth", "cs-cluster up cluster.toml --detach")
    assert status == 1, output
    assert f"has a different cluster secret from node n4, so they cannot connect. Copy {secret}" in output
    alert = 'event=alert.raised about=node:n4 severity=critical text="Node n4 has a different cluster secret'
    wait_for("an alert at the others", lambda: three.logged(alert))
