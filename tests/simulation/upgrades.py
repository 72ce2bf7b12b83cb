"""Simulates a rolling upgrade, in which nodes of two releases run side by side.

Nodes that are not upgraded run the real core of the earlier release. Bytes are exchanged as on real links and
disks, and every node must be able to read everything that reaches it.
"""

from __future__ import annotations

from random import Random
from typing import Any

from msgspec.structs import replace

from connserver.cluster.feature_levels import LOG_FORMATS, OLDEST, at
from connserver.errors import WireError
from gossip.consensus.protocol import Publish, ReplicaEffect, SendTo, Write
from gossip.consensus.records import DurableNode
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.wire import Bundle, Decoder, Encoder
from gossip.wal.encoding import SEGMENT_HEADER_BYTES, read_segment, segment_header
from tests.simulation import runner
from tests.simulation.machines import Node
from tests.simulation.older import older_core
from tests.simulation.rollout import Rollout
from tests.simulation.runner import Outcome
from tests.simulation.workers import ReplyCache
from tests.simulation.world import World

MINIMA = {
    "upgrades": 1, "ways_back": 1, "upgrades_finished": 1, "read_by_older": 1, "read_from_older": 1,
    "logs_read_by_older": 1, "reconfig_entries": 1, "recoveries": 1, "worlds_operated": 1,
    "ended_mixed": 1, "eras_begun": 1, "levels_learned_late": 1,
}  # fmt: skip
"""The coverage counters that a batch must reach."""


class UpgradeWorld(World):
    """Starts with the earlier release on all nodes. Groups move during the upgrade, too."""

    def __init__(self, seed: int, trace: bool = False) -> None:
        self.older = older_core()
        super().__init__(seed, 2, ReplyCache, trace)
        self.rollout = Rollout(self)
        self._encoders: dict[tuple[str, bool], Any] = {}
        self._decoders: dict[tuple[str, bool], Any] = {}

    @staticmethod
    def draw_more_nodes(rng: Random) -> int:
        """Always provide a spare node for groups to move to."""
        return rng.choice((1, 2, 3))

    def stop_changes(self) -> None:
        """Stop the rollout, which may leave two releases running."""
        super().stop_changes()
        self.rollout.stop()
        self.coverage["ended_mixed"] += len(set(self.rollout.upgraded.values())) == 2

    def is_older(self, node: Node) -> bool:
        """Whether the node's process, if it has one, runs the earlier release."""
        return not self.rollout.upgraded[node.name]

    # --- the feature level ---

    def use_level(self, node: Node) -> None:
        """Store a higher feature level on a node; see `gossip.wal.files.WalFiles.use`."""
        if node.set is not None:
            node.set.level = self.rollout.levels[node.name]
            self._use_format(node)

    def _use_format(self, node: Node) -> None:
        """Replace the header of the log's only segment, where a real node would start a new segment."""
        header = segment_header(1, at(self.rollout.levels[node.name], LOG_FORMATS))
        node.disk.data = header + node.disk.data[SEGMENT_HEADER_BYTES:]

    def lose_disk(self, node: Node) -> None:
        """Lose the disk, and with it the stored feature level."""
        super().lose_disk(node)
        self.rollout.levels[node.name] = OLDEST

    # --- what a process reads and writes ---

    def read_disk(self, node: Node) -> DurableNode:
        """Check that the installed release can read the whole log, after repairing any damage."""
        state = super().read_disk(node)
        self._use_format(node)
        if not self.is_older(node):
            return state
        restored = self.older.encoding.restore([(1, node.disk.data)])
        if restored.damage:
            self.checkers.violation(
                f"the earlier release cannot read the log of {node.name}: {restored.damage}"
            )
        self.coverage["logs_read_by_older"] += 1
        found: DurableNode = restored.node
        return found

    def make_replicas(self, node: Node, state: DurableNode, rng: Random, now: float) -> ReplicaHost:
        """Create the core of the installed release."""
        kind = self.older.replicas.ReplicaHost if self.is_older(node) else ReplicaHost
        replicas: ReplicaHost = kind(node.name, state, self.timing, rng, now)
        replicas.level = self.rollout.levels[node.name]
        return replicas

    def flush(self, node: Node, now: float) -> list[ReplicaEffect]:
        """Convert records to the current classes, which the simulated disk expects."""
        effects = super().flush(node, now)
        if self.is_older(node):
            return [self._to_current_format(each) if isinstance(each, Write) else each for each in effects]
        return effects

    def take_write(self, node: Node) -> Write | None:
        """Convert records, as `flush` does."""
        write = super().take_write(node)
        return self._to_current_format(write) if write is not None and self.is_older(node) else write

    def _to_current_format(self, write: Write) -> Write:
        encoding = self.older.encoding
        encoded = [encoding.encode_record(record, at) for at, record in enumerate(write.records, start=1)]
        records = read_segment(b"".join((encoding.segment_header(1), *encoded)), 1, 1, last=True).records
        assert len(records) == len(write.records), (
            "today's release cannot read what the earlier one has written"
        )
        return replace(write, records=tuple(records))

    # --- the network ---

    def carry(self, source: Node, target: Node, effect: Publish | SendTo) -> Bundle:
        """Encode a message with the sender's release, and decode it with the receiver's."""
        assert source.set is not None
        sent_by, read_by = (source.name, self.is_older(source)), (target.name, self.is_older(target))
        if sent_by not in self._encoders:
            self._encoders[sent_by] = (self.older.wire.Encoder if sent_by[1] else Encoder)(source.name)
        if read_by not in self._decoders:
            self._decoders[read_by] = (self.older.wire.Decoder if read_by[1] else Decoder)(target.name)
        data = self._encoders[sent_by].encode(effect, source.set.generation)
        try:
            bundle: Bundle = self._decoders[read_by].decode(data)
        except WireError as error:
            self.checkers.violation(f"{target.name} cannot read a message of {source.name}: {error}")
        if sent_by[1] != read_by[1]:
            self.coverage["read_by_older" if read_by[1] else "read_from_older"] += 1
        return bundle

    def arrive(self, target: Node, bundle: Bundle) -> None:
        """Drop a message that was in flight to a process of another release, as its connection would."""
        if isinstance(bundle, Bundle) != self.is_older(target):
            super().arrive(target, bundle)


def run(seed: int, trace: bool = False) -> Outcome:
    """Run one seed; errors are part of the result."""
    return runner.run_in(UpgradeWorld(seed, trace))
