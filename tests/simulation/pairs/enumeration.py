"""Finds and runs the cases. Steps are not declared: each run reports those at which further cases branch."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple

from tests.simulation.pairs.cases import Case, Outcome
from tests.simulation.pairs.cluster import Cluster, running_cluster
from tests.simulation.pairs.faults import FAULTS
from tests.simulation.pairs.forks import in_child
from tests.simulation.pairs.run import run_case
from tests.simulation.pairs.table import OPERATIONS


class Scene(NamedTuple):
    """The cluster that a pair needs."""

    nodes: int
    after: str


class Pair(NamedTuple):
    """`second` is an operation or a fault, or "" for running `first` alone."""

    first: str
    second: str

    @property
    def scene(self) -> Scene:
        operations = [OPERATIONS[name] for name in self if name in OPERATIONS]
        return Scene(max(each.nodes for each in operations), max(each.after for each in operations))


def all_pairs() -> Iterator[Pair]:
    for name, first in OPERATIONS.items():
        yield Pair(name, "")
        yield from (Pair(name, each) for each, fault in FAULTS.items() if fault.applies_to(first))
        for other, second in OPERATIONS.items():
            if second.after in ("", first.after) or not first.after:
                yield Pair(name, other)


class Enumeration:
    """The cases whose names match a pattern, part by part. A missing part matches only a missing one."""

    def __init__(self, pattern: Case, *, trace: bool) -> None:
        self._pattern = pattern
        self._trace = trace
        self.pairs = [
            pair
            for pair in all_pairs()
            if fnmatchcase(pair.first, pattern.first) and fnmatchcase(pair.second, pattern.second)
        ]
        self.started_pairs = 0

    def run(self) -> Iterator[tuple[Case, Outcome]]:
        for scene in sorted({pair.scene for pair in self.pairs}):
            with running_cluster(scene.nodes, trace=self._trace) as cluster:
                if scene.after:
                    cluster.run(partial(OPERATIONS[scene.after].function, cluster.admin))
                yield from self._run_pairs(cluster, [pair for pair in self.pairs if pair.scene == scene])

    def _run_pairs(self, cluster: Cluster, pairs: list[Pair]) -> Iterator[tuple[Case, Outcome]]:
        alone = {first: _run(cluster, Case(first)) for first in {pair.first for pair in pairs}}
        for first, second in pairs:
            self.started_pairs += 1
            if not second or not alone[first].steps:
                yield Case(first), alone[first]
                continue
            for step in alone[first].steps:
                if fnmatchcase(step, self._pattern.step):
                    yield from self._run_branches(cluster, Case(first, step, second))

    def _run_branches(self, cluster: Cluster, case: Case) -> Iterator[tuple[Case, Outcome]]:
        outcome = _run(cluster, case)
        if fnmatchcase("", self._pattern.second_step):
            yield case, outcome
        for step in outcome.steps:
            if fnmatchcase(step, self._pattern.second_step):
                branch = case._replace(second_step=step)
                yield branch, _run(cluster, branch)


def _run(cluster: Cluster, case: Case) -> Outcome:
    return in_child(partial(run_case, cluster, case))
