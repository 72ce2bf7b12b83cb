"""Starts Colyseus and ConnServer for the benchmarks that compare them."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from connserver.cluster.admin_api.status import ProcessSummary
from connserver.devtools.bench.cost import ServerProcesses, of_cluster

PACKAGES = (
    "@colyseus/core@0.18.17",
    "@colyseus/ws-transport@0.18.4",
    "@colyseus/schema@5.0.34",
    "@colyseus/sdk@0.18.4",
    "express@5",
    "ws@8",
)
NODE_VERSION = 22
HEALTHY_TIMEOUT_S = 180.0


def install_colyseus(folder: Path) -> None:
    """Install the npm packages unless the folder has them, and let all later Node.js processes find them."""
    version = subprocess.run(["node", "--version"], check=True, capture_output=True, text=True).stdout.strip()
    if int(version[1:].split(".")[0]) < NODE_VERSION:
        sys.exit(f"Colyseus needs Node.js {NODE_VERSION} or later, but `node` on the PATH is {version}")
    if not (folder / "node_modules" / "@colyseus" / "sdk").exists():
        print("installing Colyseus", file=sys.stderr)
        subprocess.run(
            ["npm", "install", "--silent", "--no-audit", "--prefix", folder, *PACKAGES], check=True
        )
    os.environ["NODE_PATH"] = str(folder / "node_modules")


@contextlib.contextmanager
def colyseus(script: Path, port: int) -> Iterator[ServerProcesses]:
    """Run a Colyseus server."""
    environment = {**os.environ, "NODE_ENV": "production"}
    with subprocess.Popen(["node", script, str(port)], env=environment) as node:
        try:
            while node.poll() is None:
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                    break
                time.sleep(0.1)
            yield ServerProcesses({node.pid: "colyseus"})
        finally:
            node.terminate()


def use_source(tree: Path) -> None:
    """Let all later commands and clusters run the code of a source tree. Exits if Python finds other code."""
    os.environ["PYTHONPATH"] = str(tree)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each process would compile a new tree again
    script = "import sys, importlib.util as u; [print(u.find_spec(name).origin) for name in sys.argv[1:]]"
    command = [sys.executable, "-P", "-c", script, "connserver", "gateway", "gossip", "partition"]
    for file in subprocess.check_output(command, text=True).splitlines():
        if not Path(file).is_relative_to(tree):
            sys.exit(f"servers would run {file} instead of the code in {tree}; choose a later commit")


def cs_cluster(file: Path, *words: str, check: bool = True) -> str:
    """Run a command on the cluster of this file, whose state is beside it, and return the output."""
    command = [sys.executable, "-P", "-m", "connserver.cli", "--cluster", str(file)]
    command += ["--state-dir", str(file.parent / "state"), *words]
    return subprocess.run(command, check=check, stdout=subprocess.PIPE, text=True).stdout


def status(file: Path) -> Any:
    """The output of `status --json`."""
    return json.loads(cs_cluster(file, "status", "--json"))


@contextlib.contextmanager
def cluster(file: Path) -> Iterator[ServerProcesses]:
    """Run the cluster of this file."""
    try:
        cs_cluster(file, "up", "--detach")
        yield of_cluster(msgspec.convert(status(file)["processes"], list[ProcessSummary]))
    finally:
        cs_cluster(file, "down", check=False)


def healthy_status(file: Path) -> Any:
    """Wait until all processes are ready and every replica could take over, and return the status."""
    deadline = time.monotonic() + HEALTHY_TIMEOUT_S
    while time.monotonic() < deadline:
        result = cs_cluster(file, "status", "--json", check=False)
        status = json.loads(result or "{}")
        if (
            "groups" in status
            and all(row["state"] == "ready" for row in status["processes"])
            and all(member["ready"] for group in status["groups"] for member in group["members"])
        ):
            return status
        time.sleep(1)
    raise TimeoutError(f"the cluster was not healthy within {HEALTHY_TIMEOUT_S:g} s")
