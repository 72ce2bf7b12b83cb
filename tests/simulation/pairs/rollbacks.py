"""Judges rollbacks by the versions that the groups have really run, without the cluster's own record."""

from __future__ import annotations

from typing import NamedTuple

from tests.simulation.pairs.cluster import Cluster
from tests.simulation.pairs.commands import Command
from tests.simulation.pairs.releases import GAME
from tests.simulation.swarm.failures import require

SAMPLE_INTERVAL_S = 0.004


class Transition(NamedTuple):
    """The first group has switched to `version`, while all ran `former`."""

    at: float
    former: str
    version: str


def is_ambiguous(command: Command) -> bool:
    return type(command.error).__name__ == "AmbiguousRollback"


class RollbackOracle:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        running = set(cluster.values(GAME).values())
        newest = max(running)
        self._transitions = [Transition(0.0, "0" if newest == "1" else "1", newest)]
        self._watch(running)

    def _watch(self, before: set[str]) -> None:
        world = self._cluster.world
        running = set(self._cluster.values(GAME).values())
        for version in running - before:
            self._transitions += [Transition(world.now, former, version) for former in before]
        world.after(SAMPLE_INTERVAL_S, lambda: self._watch(running))

    def check(self, rollback: Command, changes: list[Command]) -> None:
        """`changes` are all commands that change the game."""
        others = [each for each in changes if each is not rollback and each.started_at < rollback.ended_at]
        if is_ambiguous(rollback):
            is_justified = any(self._is_pending(each, rollback.started_at) for each in others)
            require(is_justified, "a rollback is called ambiguous without a pending reload")
        elif rollback.has_succeeded:
            targets = self._targets(rollback, others)
            version = rollback.result.now
            require(version in targets, "a rollback chooses the wrong version", version, sorted(targets))
        else:
            require(rollback.meets_fault, "a rollback is refused")

    def _is_pending(self, command: Command, at: float) -> bool:
        """Whether this is a reload that had neither finished nor switched a group at that time."""
        if command.operation.is_rollback:
            return False
        was_stopped = command.meets_fault and not command.has_succeeded
        if command.ended_at <= at and not was_stopped:
            return False
        version = command.operation.promise.value
        return not any(each.version == version and each.at <= at for each in self._transitions)

    def _targets(self, rollback: Command, others: list[Command]) -> set[str]:
        """Return the versions that a rollback may choose. There are several if commands overlap."""
        started_at = rollback.started_at
        targets = {self._transitions[0].former}
        for other in others:
            if other.operation.is_rollback:
                # An unfinished rollback is continued, and only a finished one is reversed.
                if not other.has_succeeded or other.ended_at > rollback.ended_at:
                    continue
                replaced = {self._transitions[0].version}
            else:
                version = other.operation.promise.value
                replaced = {each.former for each in self._transitions if each.version == version}
                if not replaced and not self._is_pending(other, started_at):
                    continue
            is_earlier = other.known_at <= started_at
            targets = replaced if is_earlier else targets | replaced
        return targets
