"""A model of a rolling upgrade: the operator's steps, and how nodes learn the feature level.

The operator restarts one node after another with the next release, sometimes rolls one back, and finishes the
upgrade once all nodes run it. One node then activates the new level, and the others learn it from heartbeats.
"""

from __future__ import annotations

from math import inf
from random import Random
from typing import TYPE_CHECKING

from connserver.cluster.feature_levels import KNOWN

if TYPE_CHECKING:
    from tests.simulation.upgrades import UpgradeWorld

ROLLBACK_PROBABILITY = 0.3
"""The probability that the operator rolls a node back instead of upgrading the next one."""


class Rollout:
    """Restarts nodes until the feature level has risen or `stop` is called."""

    def __init__(self, world: UpgradeWorld) -> None:
        self._world = world
        self._rng = rng = Random(f"upgrade {world.seed}")
        self.upgraded: dict[str, bool] = dict.fromkeys(world.nodes, False)
        """Whether each machine has the next release. Its process has it since its last start."""
        self.levels: dict[str, int] = dict.fromkeys(world.nodes, world.older.level)
        """What each node has stored."""
        self.is_finished = False
        self._wavers_until = rng.choice((0.5, 1.0, 2.0, inf))
        self._period = rng.choice((0.05, 0.1, 0.2))
        self._stopped = False
        for name in world.nodes:
            world.after(rng.uniform(0, 0.1), lambda name=name: self._listen(name))  # type: ignore[misc]
        world.after(rng.uniform(0, 0.6), self._step)

    def stop(self) -> None:
        """Stop changing releases. A finished upgrade stays finished."""
        self._stopped = True

    def _step(self) -> None:
        if self._stopped and not self.is_finished:
            return
        nodes = self._world.nodes
        down = [name for name, node in nodes.items() if node.set is None]
        older = [name for name, upgraded in self.upgraded.items() if not upgraded]
        wavers = self._world.now < self._wavers_until
        if not older and not down and not wavers:
            self._finish()
        elif not self.is_finished and len(down) <= 1:  # a node that is down can be changed, too
            back = wavers and (not older or self._rng.random() < ROLLBACK_PROBABILITY)
            names = [name for name in down or nodes if self.upgraded[name] is back]
            if names:
                self._install(self._rng.choice(names), upgraded=not back)
        self._world.after(self._rng.expovariate(1 / self._period), self._step)

    def _install(self, name: str, *, upgraded: bool) -> None:
        self.upgraded[name] = upgraded
        self._world.note(f"{name} gets the {'next' if upgraded else 'earlier'} release")
        self._world.coverage["upgrades" if upgraded else "ways_back"] += 1
        self._world.kill(self._world.nodes[name], "for_another_release")

    def _finish(self) -> None:
        """Run `cs-cluster upgrade --finish`. It is repeated if the only node that recorded it loses its
        disk.
        """
        self.is_finished = True
        if max(self.levels.values()) < KNOWN:
            self._world.coverage["upgrades_finished"] += 1
            self._raise(self._rng.choice(list(self.levels)), KNOWN)

    def _listen(self, name: str) -> None:
        """Adopt the highest feature level that heartbeats announce."""
        world = self._world
        running = [each for each, node in world.nodes.items() if node.set and node.paused_until <= world.now]
        if name in running:
            heard = max(self.levels[each] for each in running if not world.is_cut(each, name))
            if heard > self.levels[name]:
                self._raise(name, heard)
        world.after(self._rng.uniform(0.03, 0.1), lambda: self._listen(name))

    def _raise(self, name: str, level: int) -> None:
        self.levels[name] = level
        self._world.coverage["levels_learned_late"] += self._world.coverage["configs_wanted"] > 0
        self._world.note(f"{name} uses level {level}")
        self._world.use_level(self._world.nodes[name])
