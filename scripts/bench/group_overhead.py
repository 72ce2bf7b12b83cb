"""Measures what more groups cost a real cluster apart from its game, and prints a table as Markdown.

    .venv/bin/python scripts/bench/group_overhead.py [--groups 1,4,16,64] [--nodes 1] [--seconds 10]

Each group has one player. The cells are percentages of a core, for all server processes together:

* Idle: no group has called another.
* Archive rounds: each player makes one stored change a second, so that every group takes part in every round.
* Heartbeats: idle again, but every group has just called every other, so all their streams are open.

Only primaries have streams and write to the archive, so one node shows both. Nothing else should run
meanwhile.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path

import msgspec
import psutil
import side_by_side

from connserver.client import Client
from connserver.cluster.admin_api.status import ProcessSummary
from connserver.devtools.bench.cost import ServerProcesses, of_cluster
from connserver.protocol.ids import even_groups, named_id
from partition.serving.outbox_delivery import IDLE_S

SETTLE_S = 6.0
CLUSTER = """
[cluster]
partition_groups = {groups}
[[plugins]]
path = "plugin"
[replication]
durability = "process"
[limits]
connections_per_address = 20_000
[log]
level = "warning"
"""
NODE = '[[nodes]]\nname = "n{number}"\ngateways = ["127.0.0.1:{port}"]\n'


def name_in(group: int, groups: int) -> str:
    """Return the name of a user of this group."""
    layout = even_groups(groups)
    return next(
        name for name in map("player{}".format, count()) if layout.of(named_id("user", name)) == group
    )


def find_processes(file: Path) -> ServerProcesses:
    """Return the present processes. PostgreSQL starts one for each archiver that connects."""
    return of_cluster(msgspec.convert(side_by_side.status(file)["processes"], list[ProcessSummary]))


async def load_during(processes: ServerProcesses, work: Awaitable[object]) -> str:
    """Return the cell for this work."""
    before = Counter(processes.seconds())
    began = time.monotonic()
    await work
    used = Counter(processes.seconds()) - before
    percent = 100 / (time.monotonic() - began)
    return f"{used.total() * percent:.1f} % ({used['storage'] * percent:.1f})"


async def write(clients: list[Client], seconds: int) -> None:
    """Let each client make one stored change a second."""
    for _ in range(seconds):
        await asyncio.gather(asyncio.sleep(1), *(client.call("neighbors.earn") for client in clients))


async def measure(file: Path, groups: int, options: argparse.Namespace) -> list[str]:
    """Return the cells of a running cluster."""
    names = [name_in(group, groups) for group in range(groups)]
    async with AsyncExitStack() as stack:
        clients = []
        for name in names:
            clients.append(await stack.enter_async_context(Client(f"127.0.0.1:{options.port}", user=name)))
        await asyncio.sleep(SETTLE_S)
        processes = await asyncio.to_thread(find_processes, file)
        idle = await load_during(processes, asyncio.sleep(options.seconds))

        await write(clients, 2)
        processes = await asyncio.to_thread(find_processes, file)
        rounds = await load_during(processes, write(clients, options.seconds))

        for _ in range(2):  # opening the streams can take so long that the first ones would close again
            began = time.monotonic()
            for distance in range(1, groups // 2 + 1):
                pairs = zip(clients, names[distance:] + names[:distance], strict=True)
                await asyncio.gather(*(client.call("neighbors.visit", name=name) for client, name in pairs))
        await asyncio.sleep(SETTLE_S)
        heartbeats = await load_during(processes, asyncio.sleep(options.seconds))
        if time.monotonic() - began > IDLE_S:
            heartbeats += "; some streams had closed, so lower --seconds"
        processes = await asyncio.to_thread(find_processes, file)
        memory = sum(psutil.Process(pid).memory_full_info().pss for pid in processes.pids)
    return [idle, rounds, heartbeats, f"{memory / 1e6:,.0f} MB"]


def main() -> None:
    """Measure, and print the table."""

    def numbers(text: str) -> list[int]:
        return list(map(int, text.split(",")))

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--groups", type=numbers, default="1,4,16,64")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--port", type=int, default=9_700)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    nodes = [NODE.format(number=at + 1, port=options.port + at) for at in range(options.nodes)]
    print("| Groups | Idle (of that, PostgreSQL) | Archive rounds | Heartbeats | Memory |")
    print("|---|---|---|---|---|")
    for groups in options.groups:
        with tempfile.TemporaryDirectory(prefix="cs-groups-") as folder:
            file = Path(folder, "cluster.toml")
            file.parent.chmod(0o711)  # under root, PostgreSQL runs as another user
            file.write_text("".join([CLUSTER.format(groups=groups), *nodes]))
            shutil.copytree(Path(__file__).with_name("neighbors"), file.with_name("plugin"))
            with side_by_side.cluster(file):
                side_by_side.healthy_status(file)
                cells = asyncio.run(measure(file, groups, options))
        print(f"| {groups} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
