"""etcd and NATS JetStream for `scripts/bench/table`: three servers of each, with their default settings."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from connserver.devtools.bench.cost import ServerProcesses
from connserver.devtools.bench.histogram import count_buckets
from connserver.devtools.bench.job import Job
from connserver.devtools.bench.result import Result

NODES = 3
PROGRAMS = {"etcd": "etcd", "nats": "nats-server"}
"""Debian's packages are etcd-server and nats-server."""
CHANGE_BYTES = 300
"""About what `cs-cluster bench --load commits` adds to the log with each change."""


def commands(name: str, folder: Path, ports: list[int]) -> list[list[str]]:
    """The command line of each server. Peer ports follow the client ports."""
    peers = [port + NODES for port in ports]
    if name == "nats":
        routes = ",".join(f"nats://127.0.0.1:{peer}" for peer in peers)
        return [
            [
                *("nats-server", "--jetstream", "--store_dir", str(folder / f"n{at}"), "--name", f"n{at}"),
                *("--addr", "127.0.0.1", "--port", str(port), "--cluster_name", "bench", "--routes", routes),
                *("--cluster", f"nats://127.0.0.1:{peer}", "--log", str(folder / f"n{at}.log")),
            ]
            for at, (port, peer) in enumerate(zip(ports, peers, strict=True))
        ]
    members = ",".join(f"n{at}=http://127.0.0.1:{peer}" for at, peer in enumerate(peers))
    return [
        [
            *("etcd", "--name", f"n{at}", "--data-dir", str(folder / f"n{at}"), "--log-level", "error"),
            *(f"--{each}-client-urls=http://127.0.0.1:{port}" for each in ("listen", "advertise")),
            *(f"--{each}-peer-urls=http://127.0.0.1:{peer}" for each in ("listen", "initial-advertise")),
            *("--initial-cluster", members),
        ]
        for at, (port, peer) in enumerate(zip(ports, peers, strict=True))
    ]


@contextlib.contextmanager
def started(name: str, folder: Path, port: int) -> Iterator[ServerProcesses]:
    """Start the three servers, and install their client libraries in a separate environment."""
    if shutil.which(PROGRAMS[name]) is None:
        sys.exit(f"{PROGRAMS[name]} is not installed; on Debian: apt-get install {name}-server")
    subprocess.run([sys.executable, "-m", "venv", str(folder / "clients")], check=True)
    pip = [str(folder / "clients/bin/pip"), "install", "--quiet", "grpcio", "nats-py"]
    subprocess.run(pip, check=True, stdout=subprocess.DEVNULL)
    with contextlib.ExitStack() as stack:
        pids = {}
        for command in commands(name, folder, [port + at for at in range(NODES)]):
            # Linux divides CPUs between sessions, and each process of the cluster has its own
            process = subprocess.Popen(
                command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True
            )
            stack.callback(process.wait)
            stack.callback(process.terminate)
            pids[process.pid] = name
        yield ServerProcesses(pids)


def run(name: str, folder: Path, processes: ServerProcesses, job: Job, seconds: float) -> Result:
    """Write at the job's rate or, without one, as fast as the servers reply."""
    port = job.addresses[0][1]
    command = [str(folder / "clients/bin/python"), str(Path(__file__).with_name("store_clients.py")), name]
    command += [",".join(str(port + at) for at in range(NODES))]
    command += [str(number) for number in (job.clients, job.rate, seconds, CHANGE_BYTES)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as clients:
        assert clients.stdout is not None
        clients.stdout.readline()
        before, since = processes.seconds(), time.monotonic()
        found = json.loads(clients.stdout.readline())
        took = time.monotonic() - since
        cpu = {kind: used - before[kind] for kind, used in processes.seconds().items()}
    return Result(
        job.load, job.title, job.clients, job.rate, took, len(found),
        max_us=max(found, default=0), latencies=count_buckets(found), cpu_s=cpu,
    )  # fmt: skip
