"""Bugs that use something new while an older release still runs, or may come back."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from connserver.cluster.feature_levels import FeatureLevel
from gossip.consensus import learner
from gossip.consensus.protocol import NOWHERE, CurrentConfig
from gossip.consensus.replica_state import ReplicaState
from tests.simulation import planner, upgrades
from tests.simulation.mutation_table import Patch, mutation

ANY_LEVEL = SimpleNamespace(RECONFIGURATION=FeatureLevel.FIRST)


@mutation(
    "configs_told_early",
    "peers in a lower view are told the configuration before the level has risen",
    "upgrade",
)
def _() -> list[Patch]:
    def send_higher(self: Any, node: str) -> None:
        if self.may_answer(node):
            self.send(node, CurrentConfig(self.group, self.era, self.view, self.placement, NOWHERE, 0))

    return [(ReplicaState, "send_higher", send_higher)]


@mutation(
    "moves_before_the_finish",
    "groups move, and reconfiguration entries are written, before the level has risen",
    "upgrade",
)
def _() -> list[Patch]:
    return [(planner, "FeatureLevel", ANY_LEVEL), (upgrades.UpgradeWorld, "may_move", True)]


@mutation("new_format_early", "the log has the newest format before the level has risen", "upgrade")
def _() -> list[Patch]:
    return [(upgrades, "at", lambda level, formats: max(formats.values()))]


@mutation("level_ignored", "a late question of an earlier era is answered with a configuration at any level")
def _() -> list[Patch]:
    return [(learner, "FeatureLevel", ANY_LEVEL)]
