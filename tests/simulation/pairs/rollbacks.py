"""Judges rollbacks by the versions that the groups have really run, without the cluster's own record."""

from __future__ import annotations

from typing import NamedTuple

from connserver.admin.plugins.change import TakenOver
from connserver.admin.plugins.rollback_target import AmbiguousRollback
from tests.simulation.pairs.cluster import Cluster
from tests.simulation.pairs.commands import Command
from tests.simulation.pairs.releases import GAME
from tests.simulation.swarm.failures import require

SAMPLE_INTERVAL_S = 0.004
"""Shorter than any two switches are apart."""


class Period(NamedTuple):
    since: float
    versions: set[str]


def is_ambiguous(command: Command) -> bool:
    return isinstance(command.error, AmbiguousRollback)


class RollbackOracle:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._history = [Period(0.0, {"0"}), Period(0.0, {"1"})]
        self._watch()

    def _watch(self) -> None:
        world = self._cluster.world
        versions = set(self._cluster.values(GAME).values())
        if versions != self._history[-1].versions:
            self._history.append(Period(world.now, versions))
        world.after(SAMPLE_INTERVAL_S, self._watch)

    def check(self, rollback: Command, changes: list[Command]) -> None:
        """`changes` are all commands that change the game."""
        unfinished = [each for each in changes if each is not rollback and _overlaps(each, rollback)]
        pending = [each for each in unfinished if self._is_unswitched_reload(each, rollback.started_at)]
        if rollback.has_succeeded:
            target = self._target(rollback, unfinished)
            require(
                rollback.result.now == target, "a rollback chooses the wrong version", f"expected {target}"
            )
        elif is_ambiguous(rollback):
            require(pending, "a rollback is called ambiguous without a pending reload")
        elif isinstance(rollback.error, TakenOver):  # it would now have to go back two versions
            has_switched = any(not self._is_unswitched_reload(each, rollback.ended_at) for each in pending)
            require(has_switched, "a rollback is taken over without a later switch")
        else:
            require(rollback.meets_fault, "a rollback is refused")

    def _target(self, rollback: Command, unfinished: list[Command]) -> str:
        started_at = rollback.started_at
        for other in unfinished:
            if other.known_at > started_at:
                continue
            if other.operation.is_rollback:
                return self._previous(other.started_at)
            if self._history_until(other.started_at)[-1].versions == {other.operation.promise.value}:
                continue  # it reloads what all groups were running
            return _last_common(self._history_until(started_at))
        return self._previous(started_at)

    def _previous(self, at: float) -> str:
        return _last_common(self._history_until(at)[:-1])

    def _is_unswitched_reload(self, command: Command, at: float) -> bool:
        """Whether this is a reload of a version that no group was running at that time."""
        if command.operation.is_rollback:
            return False
        return command.operation.promise.value not in self._history_until(at)[-1].versions

    def _history_until(self, at: float) -> list[Period]:
        return [period for period in self._history if period.since <= at]


def _last_common(history: list[Period]) -> str:
    """Return the last version that all groups have run together."""
    (version,) = next(period.versions for period in reversed(history) if len(period.versions) == 1)
    return version


def _overlaps(command: Command, rollback: Command) -> bool:
    """Whether a command's change was unfinished at some time during a rollback."""
    if command.started_at >= rollback.ended_at:
        return False
    return command.ended_at > rollback.started_at or command.is_interrupted
