"""Finds and runs the cases. Steps are not declared: each run reports those at which further cases branch."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import partial
from typing import NamedTuple
from zlib import crc32

from tests.simulation.pairs.cases import Case, Outcome
from tests.simulation.pairs.cluster import Cluster, running_cluster
from tests.simulation.pairs.faults import FAULTS
from tests.simulation.pairs.forks import in_child
from tests.simulation.pairs.operation import TOPOLOGY
from tests.simulation.pairs.run import run_case
from tests.simulation.pairs.table import OPERATIONS

SAMPLE_ONE_IN = 7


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
            if first.after and second.after not in ("", first.after):
                continue  # they need different clusters
            yield Pair(name, other)


class Matching(NamedTuple):
    """Selects the cases whose names match a pattern, part by part. `*` also matches a missing part."""

    pattern: Case

    def has_pair(self, pair: Pair) -> bool:
        return fnmatchcase(pair.first, self.pattern.first) and fnmatchcase(pair.second, self.pattern.second)

    def has_step(self, case: Case) -> bool:
        return fnmatchcase(case.step, self.pattern.step)

    def has_second_step(self, case: Case) -> bool:
        return fnmatchcase(case.second_step, self.pattern.second_step)


class Standard:
    """Selects what fits into a few minutes: each step with each fault and each operation that concerns it.

    It has only a fixed sample of the cases that hold both operations, and of the pairs on three nodes.
    """

    def has_pair(self, pair: Pair) -> bool:
        if pair.second not in OPERATIONS:
            return True
        first = OPERATIONS[pair.first]
        second = OPERATIONS[pair.second]
        if second.after not in ("", first.after):
            return False
        return first.subject == second.subject or TOPOLOGY in (first.subject, second.subject)

    def has_step(self, case: Case) -> bool:
        is_cheap = Pair(case.first, case.second).scene.nodes == 1
        return is_cheap or case.second in FAULTS or _is_sampled(case)

    def has_second_step(self, case: Case) -> bool:
        return not case.second_step or _is_sampled(case)


def _is_sampled(case: Case) -> bool:
    return crc32(str(case).encode()) % SAMPLE_ONE_IN == 0


class Enumeration:
    def __init__(self, selection: Matching | Standard, *, trace: bool) -> None:
        self._selection = selection
        self._trace = trace
        self.pairs = [pair for pair in all_pairs() if selection.has_pair(pair)]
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
                case = Case(first, step, second)
                if self._selection.has_step(case):
                    yield from self._run_branches(cluster, case)

    def _run_branches(self, cluster: Cluster, case: Case) -> Iterator[tuple[Case, Outcome]]:
        outcome = _run(cluster, case)
        if self._selection.has_second_step(case):
            yield case, outcome
        for step in outcome.steps:
            branch = case._replace(second_step=step)
            if self._selection.has_second_step(branch):
                yield branch, _run(cluster, branch)


def _run(cluster: Cluster, case: Case) -> Outcome:
    return in_child(partial(run_case, cluster, case))
