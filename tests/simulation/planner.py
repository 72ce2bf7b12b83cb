"""A model of the placement layer: it chooses the nodes of each group and tells the replicas.

A node knows the target and current configurations as of some time ago, and what it knew survives a restart of
its process. From that it decides for which groups it has a replica.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import ReplicaNodes, Status, config_number

if TYPE_CHECKING:
    from gossip.consensus.replica import Replica
    from gossip.consensus.replica_host import ReplicaHost
    from tests.simulation.machines import Node
    from tests.simulation.world import World

Position = tuple[int, int, ReplicaNodes]
"""Era and view of a replica, and the nodes of its configuration."""


class Planner:
    """Keeps informing the nodes, and changes the target configurations until `stop` is called."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = rng = Random(f"plans {world.seed}")
        self._configs: dict[GroupId, Position] = {g: (0, 0, at) for g, at in world.placements.items()}
        self._seen: dict[str, dict[GroupId, tuple[Position, ReplicaNodes]]] = {}
        self._period = rng.choice((0.2, 0.5, 1.0))
        self._stopped = False
        for name in world.nodes:
            self._forget(name)
            world.after(rng.uniform(0, 0.1), lambda name=name: self._visit(name))  # type: ignore[misc]
        world.after(rng.uniform(0.3, 1.0), self._plan)

    def stop(self) -> None:
        """Keep the current target configurations from now on."""
        self._stopped = True

    def config(self, group: GroupId) -> ReplicaNodes:
        """Return the latest configuration that any node has reported."""
        return self._configs[group][2]

    def tell_config(self, replicas: ReplicaHost, group: GroupId, now: float) -> None:
        """Tell a node the group's configuration, as `recover` does; the node may not know it yet."""
        era, view, nodes = self._configs[group]
        replicas.add_group(group, nodes, now, (era, config_number(view)))

    def is_single(self, group: GroupId) -> bool:
        """Return whether any node has learned of a configuration with a single replica."""
        wishes = [self._world.placements[group], *(seen[group][1] for seen in self._seen.values())]
        return any(len(wanted) == 1 for wanted in wishes)

    def _plan(self) -> None:
        if self._stopped:
            return
        self._world.checkers.check_copies()
        group = self._rng.choice(list(self._world.placements))
        count = min(self._rng.choice((1, 3, 3, 3)), len(self._world.nodes) // 3 * 2 + 1)
        nodes = tuple(self._rng.sample(list(self._world.nodes), count))
        if self._rng.random() < 0.5:  # only one node changes
            nodes = self._with_one_replaced(self._world.placements[group])
        self._world.placements[group] = nodes
        self._world.note(f"g{group} is wanted on {','.join(nodes)}")
        self._world.coverage["configs_wanted"] += 1
        self._world.after(self._rng.expovariate(1 / self._period), self._plan)

    def _with_one_replaced(self, nodes: ReplicaNodes) -> ReplicaNodes:
        others = [name for name in self._world.nodes if name not in nodes]
        at = self._rng.randrange(len(nodes))
        return (*nodes[:at], self._rng.choice(others), *nodes[at + 1 :]) if others else nodes

    def _forget(self, name: str) -> None:
        """Reset a replaced machine to what the other nodes know."""
        self._seen[name] = {
            group: (self._configs[group], wanted) for group, wanted in self._world.placements.items()
        }

    def _visit(self, name: str) -> None:
        """Let a node learn of changes and pass them to its replicas."""
        node = self._world.nodes[name]
        if node.set is not None and node.paused_until <= self._world.now:
            if node.lost_disk and node.blank:
                self._forget(name)
            for group, (config, wanted) in self._seen[name].items():
                if self._rng.random() < 0.5 or self._stopped:
                    config, wanted = self._configs[group], self._world.placements[group]
                self._seen[name][group] = config, wanted
            self._world.turn(node, node.run_id, lambda replicas, now: self._tell(node, replicas, now))
            self._world.staff(node)
        self._world.after(self._rng.uniform(0.03, 0.1), lambda: self._visit(name))

    def tell(self, node: Node) -> None:
        """Inform a gossip process that is starting."""
        assert node.set is not None
        self._tell(node, node.set, self._world.clock(node))

    def _tell(self, node: Node, replicas: ReplicaHost, now: float) -> None:
        for group, ((era, view, config), wanted) in self._seen[node.name].items():
            if node.name in config or node.name in wanted:
                replicas.add_group(group, config, now, (era, config_number(view)))
            replicas.set_target_config(group, wanted, now)
            replica = replicas.replicas.get(group)
            if replica is not None and self._knows_config(replica):
                self._configs[group] = max(
                    self._configs[group], (replica.era, replica.view, replica.placement)
                )

    def _knows_config(self, replica: Replica) -> bool:
        """A replica that has lost its log still knows the configuration if that began in the same era."""
        if replica.status is Status.RECOVERING:
            return replica.era == self._configs[replica.group][0]
        return replica.status in (Status.NORMAL, Status.VIEW_CHANGE)
