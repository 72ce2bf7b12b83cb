"""The logs stay safe and live if their bundles reach only the nodes that a large cluster sends them to."""

from __future__ import annotations

from functools import cache
from itertools import count, islice

import pytest

from gossip.consensus.protocol import Publish, ReplicaEffect
from gossip.workers import multicast
from gossip.workers.multicast import Audience, Multicast
from tests.simulation.runner import run_in
from tests.simulation.workers import ReplyCache
from tests.simulation.world import Node, World

SEEDS = 5


class MulticastWorld(World):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, 2, ReplyCache, False)
        self._audience = cache(lambda host: Audience(host.replicas, self.placements))

    def _perform(self, node: Node, run_id: int, effects: list[ReplicaEffect]) -> None:
        for effect in effects:
            is_published = node.run_id == run_id and isinstance(effect, Publish)
            sent = self._audience(node.set).narrow(effect, self.now) if is_published else effect
            if isinstance(sent, Multicast):
                self.coverage["bundles_spared"] += len(self.nodes) - 1 - len(sent.nodes)
                for name in sent.nodes:
                    self._send(node, self.nodes[name], sent.bundle)
            else:
                super()._perform(node, run_id, [effect])


@pytest.mark.slow
def test_groups_move_despite_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multicast, "SMALL_CLUSTER_NODES", 0)
    worlds = (world for seed in count(1) if len((world := MulticastWorld(seed)).nodes) > 3)
    for outcome in map(run_in, islice(worlds, SEEDS)):
        assert not outcome.error, outcome.seed
        assert outcome.coverage["bundles_spared"]
