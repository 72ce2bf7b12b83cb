"""What nodes and callbacks need, for the console."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Any, Final

from connserver.admin.client import Admin
from connserver.errors import ClusterError
from connserver.runtime.metric_catalogue import METRICS

BOUNDS: Final = METRICS["connserver_callback_seconds"].bounds
MOST: Final = 0.99


def node_usage(cluster: Admin) -> list[dict[str, Any]]:
    """The log, the disk and the memory of each node; those that do not answer say why in `error`."""
    groups = {node: row["group"] for row in cluster.ask("routes")["routes"] for node in row["replicas"]}
    found = []
    for node in cluster.ask("status")["nodes"]:
        row = {"node": node["name"], "error": ""}
        try:
            if node["state"] != "alive" or node["name"] not in groups:
                raise ClusterError(f"{node['name']} is {node['state']}")
            group = groups[node["name"]]
            found.append({**row, **cluster.ask("node.usage", group=group, node=node["name"])})
        except ClusterError as error:
            found.append({**row, "error": str(error)})
    return found


def methods_of(workers: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """How often and how long each method ran, in all groups together; that with the most time first.

    99 % of its calls took at most `p99_ms`; None: more than a second.
    """
    sums: dict[str, list[float]] = {}
    for worker in workers:
        for method, values in worker.get("methods", {}).items():
            before = sums.get(method, [0.0] * len(values))
            sums[method] = [one + other for one, other in zip(before, values, strict=True)]
    rows = [_row(method, total, counts) for method, (total, *counts) in sums.items()]
    return sorted(rows, key=lambda row: -row["total_ms"])


def _row(method: str, total: float, counts: list[float]) -> dict[str, Any]:
    calls = int(sum(counts))
    upto = zip([*BOUNDS, None], accumulate(counts), strict=True)
    bound = next((bound for bound, count in upto if count >= MOST * calls), None)
    return {
        "method": method,
        "calls": calls,
        "total_ms": round(total * 1000, 1),
        "mean_ms": round(total * 1000 / calls, 3) if calls else 0.0,
        "p99_ms": None if bound is None else bound * 1000,
    }
