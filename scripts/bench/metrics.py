"""Measures what metrics cost, without processes and sockets: the lowest CPU time of many repetitions.

    python scripts/bench/metrics.py [--groups 64] [--methods 20]

`observe`: what each reply costs a gateway, and each callback a worker. `answer`: what a worker does when
/metrics is requested. `page`: the process `metrics` formats the answers of all workers of a host.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable

import msgpack
from prometheus_client.exposition import generate_latest
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import CollectorRegistry

from connserver.cluster.messages import ProcessRecord
from connserver.runtime.metric_catalogue import METRICS
from connserver.runtime.metrics import Histogram, Sample
from connserver.supervisor.metrics.exposition import families, read_answer

REPETITIONS = 20
OBSERVATIONS = 100_000


def lowest(action: Callable[[], object]) -> float:
    """The lowest CPU time of an action, in milliseconds."""
    times = []
    for _ in range(REPETITIONS):
        began = time.process_time()
        action()
        times.append(time.process_time() - began)
    return min(times) * 1000


def worker(group: int, methods: int) -> list[Sample]:
    """A metrics reply of the size that a primary worker sends."""
    found: list[Sample] = []
    for name, metric in METRICS.items():
        value = Histogram(name).value() if metric.bounds else 1.0
        if metric.labels == ("group",):
            found.append((name, (str(group),), value))
        elif metric.labels == ("group", "method"):
            found += [(name, (str(group), f"game.method{number}"), value) for number in range(methods)]
    return found


def main() -> None:
    """Print the measurements."""
    parser = argparse.ArgumentParser(description="Measures what metrics cost.")
    parser.add_argument("--groups", type=int, default=64)
    parser.add_argument("--methods", type=int, default=20, help="methods that each group has called")
    given = parser.parse_args()

    times = Histogram("connserver_gateway_reply_seconds")

    def observe() -> None:
        for _ in range(OBSERVATIONS):
            times.observe(0.003)

    samples = worker(0, given.methods)
    processes = [
        ProcessRecord("n1", "worker", f"w-n1-{group}", os.getpid(), "ready", 0, "", "")
        for group in range(given.groups)
    ]
    payloads = {
        row.name: msgpack.packb(["", worker(group, given.methods)]) for group, row in enumerate(processes)
    }
    system = ProcessCollector(registry=None)

    def page() -> bytes:
        answers = {name: found for name, payload in payloads.items() if (found := read_answer(payload))}
        metrics = families(processes, answers, {row.name: list(system.collect()) for row in processes})
        registry = CollectorRegistry(auto_describe=False)
        registry.collect = lambda: metrics  # type: ignore[method-assign, assignment, return-value]
        return generate_latest(registry)

    print(f"observe {lowest(observe) / OBSERVATIONS * 1e6:8.0f} ns")
    print(f"answer  {lowest(lambda: msgpack.packb(['', samples])) * 1000:8.0f} µs")
    print(f"page    {lowest(page):8.0f} ms, {len(page()) >> 10} KiB")


if __name__ == "__main__":
    main()
