"""The steps that other processes perform and report themselves. No I/O.

A primary worker reports its erasures. A supervisor reports the task that runs on its host, such as an upgrade
or a restore (`connserver.supervisor.interface.task_file`).
"""

from __future__ import annotations

from collections.abc import Iterator

from connserver.cluster.states import LIVING
from connserver.protocol.records import replace
from gossip.operations.step import Observation, Step


def worker_steps(seen: Observation) -> Iterator[Step]:
    """Yield the operations of each group's primary. One that several groups report appears once."""
    steps: dict[tuple[str, str], Step] = {}
    for route in seen.routes:
        worker = seen.cluster.worker(route.node, route.group)
        if worker is None:
            continue
        for operation in worker.operations:
            steps.setdefault((operation.kind, operation.subject), Step(operation))
    yield from steps.values()


def task_steps(seen: Observation) -> Iterator[Step]:
    """Yield the task of each host once. A node that has stopped keeps the last one that it reported."""
    steps: dict[tuple[str, str], Step] = {}
    for name, state in seen.cluster.states.items():
        record = seen.cluster.records.get(name)
        if record is None or record.task is None:
            continue
        task = record.task
        if state not in LIVING:
            problem = f"node {name} is {state}; if that lasts, run `cs-cluster up --detach` on its machine"
            task = replace(task, problem=problem)
        steps.setdefault((task.kind, task.subject), Step(task))
    yield from steps.values()
