"""Measures the resources of a running cluster, for `soak_judge`."""

from __future__ import annotations

from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import Final

import psutil
import psycopg

from tests.failures.nodes import GATEWAY_PORT, Node, World

METRICS_PORT: Final = GATEWAY_PORT + 1

DATABASE: Final = """
SELECT 'size of the database', pg_database_size(current_database())
UNION ALL SELECT 'connections of the database', count(*) FROM pg_stat_activity
    WHERE backend_type = 'client backend'
UNION ALL SELECT 'objects of ' || kind, count(*) FROM objects GROUP BY kind
"""


def take_sample(world: World) -> dict[str, int]:
    """Return the current value of every resource."""
    with psycopg.connect(world.database.dsn) as connection:
        sample: dict[str, int] = dict(connection.execute(DATABASE).fetchall())
    for node in world.nodes.values():
        sample |= _processes(node) | _files(node) | {f"metric series of {node.name}": _count_series(node)}
    return sample


def _processes(node: Node) -> dict[str, int]:
    assert node.process is not None
    sample = {f"processes of {node.name}": len(node.processes())}
    names = {node.process.pid: "supervisor"} | {pid: name for name, pid in node.pids().items()}
    for pid, name in names.items():
        with suppress(psutil.NoSuchProcess):
            process, owner = psutil.Process(pid), f"{name} on {node.name}"
            memory = process.memory_full_info()
            sample[f"memory of {owner}"] = memory.rss + memory.swap
            sample[f"descriptors of {owner}"] = process.num_fds()
            sample[f"threads of {owner}"] = process.num_threads()
    return sample


def _files(node: Node) -> dict[str, int]:
    totals: Counter[str] = Counter()
    for path in node.state.rglob("*"):
        with suppress(FileNotFoundError):
            size = path.lstat().st_size
            totals["files"] += 1
            if ".log" in path.suffixes:
                totals["largest log"] = max(totals["largest log"], size)
            elif path.name != "up.err":  # the test's copy of the supervisor's output
                totals["write-ahead log" if path.suffix == ".wal" else "disk space"] += size
    return {f"{resource} of {node.name}": total for resource, total in totals.items()}


def _count_series(node: Node) -> int:
    with closing(HTTPConnection(node.address, METRICS_PORT, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        response = connection.getresponse()
        assert response.status == 200, f"/metrics of {node.name} answered {response.status}"
        return sum(not line.startswith(b"#") for line in response.read().splitlines())
