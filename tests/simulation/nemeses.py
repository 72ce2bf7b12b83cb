"""Injects faults into a simulated run, at random times or when the cluster is in a critical state."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Status
from gossip.consensus.replica_host import ReplicaHost

if TYPE_CHECKING:
    from tests.simulation.machines import Node
    from tests.simulation.world import World


NEW = frozenset({Status.BLANK, Status.FORMING})
LONG_CUTS = 0.4
"""The fraction of worlds with a long network partition."""
FULL_DISKS = 0.4
"""The fraction of worlds with full disks."""
LATEST_S = 4.0
"""The latest time at which a long partition starts or a disk fills up."""


class LongCut:
    """A long partial network partition: two nodes cannot reach each other, but the others reach both.

    It affects one or both directions, starts at any time after bootstrap, and can last until all clients have
    finished. Bootstrap and the recovery of a lost disk need all links. It has its own random generator, so
    that it does not change the rest of the run.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._ended = False
        rng = Random(f"long cut {world.seed}")
        if rng.random() >= LONG_CUTS or len(world.nodes) < 3:
            return
        one, other = rng.sample(list(world.nodes), 2)
        ways = [(one, other), (other, one)][: rng.choice((1, 2, 2))]
        begin = rng.uniform(0, LATEST_S)
        world.after(begin, lambda: self._begin(ways))
        if rng.random() < 0.3:
            world.after(begin + rng.uniform(1, 9), self.end)

    def _begin(self, ways: list[tuple[str, str]]) -> None:
        if self._ended:
            return
        nodes = self._world.nodes.values()
        statuses = [node.statuses.values() for node in nodes if node.statuses or not self._world.moves]
        has_lost_disk = any(node.lost_disk for node in self._world.nodes.values())
        if has_lost_disk or not statuses or any(not each or not NEW.isdisjoint(each) for each in statuses):
            self._world.after(0.1, lambda: self._begin(ways))
            return
        self._world.note(f"long cut {ways}")
        self._world.coverage["long_cuts"] += 1
        self._world.coverage["long_cuts_one_way"] += len(ways) == 1
        self._world.long_cuts.update(ways)

    def end(self) -> None:
        """Restore the links permanently."""
        self._ended = True
        if self._world.long_cuts:
            self._world.note("long cut ends")
            self._world.long_cuts.clear()


class FullDisks:
    """Fills one or more disks for a while, with or without a reserve for view changes.

    Like `LongCut`, it has its own random generator.
    """

    def __init__(self, world: World) -> None:
        rng = Random(f"full disks {world.seed}")
        if rng.random() >= FULL_DISKS:
            return
        for _ in range(rng.choice((1, 2, 4))):
            node = rng.choice(list(world.nodes.values()))
            seconds, has_reserve = rng.choice((0.1, 0.5, 2.0)), rng.random() < 0.5
            begin = partial(world.fill_disk, node, seconds, has_reserve=has_reserve)
            world.after(rng.uniform(0.3, LATEST_S), begin)


class Nemesis:
    """Injects random faults until it is stopped."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.stopped = False
        random = world.random
        faults = world.faults
        faults.loss = random.choice((0.0, 0.0, 0.02, 0.1))
        faults.duplication = random.choice((0.0, 0.05))
        faults.slow = random.choice((0.0, 0.0, 0.02, 0.3))
        for name in (
            "crash_on_promise", "crash_on_install", "crash_on_base",
            "crash_on_append", "crash_in_recovery", "crash_before_send", "strike_on_early_barrier",
        ):  # fmt: skip
            strong = {"crash_on_append": 0.01, "crash_before_send": 0.004}.get(name, 0.15)
            setattr(faults, name, random.choice((0.0, 0.0, strong)))
        everything = self.everything()
        chosen = random.sample(everything, random.randint(2, 7))
        if world.operated:
            chosen += [self._lose_disk, self._flip_bit, self._lose_power, self._lose_power_of_all]
        self.chosen: list[Callable[[], None]] = [*chosen, self._heal_network]
        self.period = random.choice((0.08, 0.2, 0.5))
        self._next()

    def everything(self) -> tuple[Callable[[], None], ...]:
        """Return all faults that it can choose from."""
        return (
            self._kill, self._kill_gossip, self._kill_worker, self._pause, self._pause_primary,
            self._cut_one_way, self._cut_link, self._isolate, self._isolate_primary, self._heal_network,
            self._lose_disk, self._flip_bit, self._handoff, self._kill_all, self._archive_down,
            self._flap, self._leave_behind, self._lose_power, self._false_suspicion, self._suspend,
        )  # fmt: skip

    def _next(self) -> None:
        self.world.after(self.world.random.expovariate(1 / self.period), self._strike)

    def _strike(self) -> None:
        if not self.stopped:
            self.world.random.choice(self.chosen)()
            self._next()

    # --- picking ---

    def _any(self) -> Node:
        return self.world.random.choice(list(self.world.nodes.values()))

    def _serving(self) -> Node | None:
        group = self.world.random.choice(list(self.world.placements))
        for node in self.world.nodes.values():
            worker = node.workers.get(group)
            if worker is not None and worker.serving:
                return node
        return None

    # --- the faults ---

    def _kill(self) -> None:
        node = self._serving() if self.world.random.random() < 0.5 else self._any()
        if node:
            self.world.kill(node, "node")

    def _kill_gossip(self) -> None:
        self.world.kill(self._serving() or self._any(), "gossip", workers=False)

    def _kill_all(self) -> None:
        for node in self.world.nodes.values():
            self.world.kill(node, "all")

    def _kill_worker(self) -> None:
        node = self._serving() or self._any()
        if node.set is not None and node.workers:
            node.workers[self.world.random.choice(list(node.workers))].replace("killed")

    def _pause(self) -> None:
        self.world.pause(self._any(), self.world.random.choice((0.05, 0.3, 1.0)))

    def _pause_primary(self) -> None:
        node = self._serving()
        if node:
            self.world.pause(node, self.world.random.choice((0.2, 0.5, 1.5)))

    def _suspend(self) -> None:
        node = self._serving() or self._any()
        self.world.suspend(node, self.world.random.choice((0.05, 0.15, 0.5)))

    def _cut(self, source: Node, target: Node) -> None:
        if source is not target:
            self.world.note(f"cut {source.name}>{target.name}")
            self.world.cuts[(source.name, target.name)] = True

    def _cut_one_way(self) -> None:
        self._cut(self._any(), self._any())
        self.world.coverage["one_way_cuts"] += 1

    def _cut_link(self) -> None:
        a, b = self._any(), self._any()
        self._cut(a, b)
        self._cut(b, a)

    def _isolate(self) -> None:
        self._isolate_node(self._any())

    def _isolate_primary(self) -> None:
        self._isolate_node(self._serving() or self._any())

    def _isolate_node(self, node: Node) -> None:
        self.world.coverage["isolations"] += 1
        for other in self.world.nodes.values():
            self._cut(node, other)
            self._cut(other, node)

    def _heal_network(self) -> None:
        self.world.note("links healed")
        self.world.cuts.clear()

    def _flap(self) -> None:
        a, b = self._any(), self._any()

        def down() -> None:
            self._cut(a, b)
            self._cut(b, a)

        for beat in range(6):
            self.world.after(beat * 0.1, down)
            self.world.after(beat * 0.1 + 0.05, self.world.cuts.clear)

    def _false_suspicion(self) -> None:
        """Make one or both peers declare a node dead, although it may be alive."""
        node = self._serving() or self._any()
        for other in self.world.nodes.values():
            if other is not node and self.world.random.random() < 0.7:
                self.world.report_down(node, other)

    def _leave_behind(self) -> None:
        """Isolate a backup while the log grows and is truncated."""
        node = self._any()
        self._isolate_node(node)
        self.world.after(1.5, self._heal_network)

    def _may_lose_disk(self) -> bool:
        """Return whether a disk may be lost now.

        The protocol survives one lost disk while the other two are intact. With an operator, any number may
        be lost once the groups have been formed.
        """
        nodes = self.world.nodes.values()
        if self.world.operated:
            return not any(node.blank for node in nodes) or self.world.random.random() < 0.5
        if self.world.long_cuts or any(node.lost_disk for node in nodes):
            return False
        if self._is_beginning_an_era():
            return False
        return all(
            node.set is not None
            and all(r.status in (Status.NORMAL, Status.VIEW_CHANGE) for r in node.set.replicas.values())
            for node in nodes
        ) and not (self.world.moves and any(self.world.is_single(group) for group in self.world.placements))

    def _is_beginning_an_era(self) -> bool:
        """Return whether a replica has yet to join its group's newest era, as while a split starts a log.

        A majority opens an era. The third replica is still NORMAL in the former one, but has nothing of the
        new log, so a lost disk would leave only one copy, and the group would wait for `recover`.
        """
        hosts = [node.set for node in self.world.nodes.values() if node.set is not None]
        return any(
            len({host.replicas[group].era for host in hosts if group in host.replicas}) > 1
            for group in self.world.placements
        )

    def _lose_disk(self) -> None:
        if not self._may_lose_disk():
            return
        node = self._any()
        if any(self._is_last_of(group, node) for group in self.world.placements):
            self.world.damage_disk(node)  # if all disks of a group were empty, this would be its first start
        else:
            self.world.lose_disk(node)

    def _is_last_of(self, group: GroupId, node: Node) -> bool:
        """Return whether the disks of all other nodes of the group are empty."""
        others = [name for name in self.world.config(group) if name != node.name]
        return all(self.world.nodes[name].blank for name in others)

    def _flip_bit(self) -> None:
        if self._may_lose_disk():
            self.world.damage_disk(self._any())

    def _lose_power(self) -> None:
        if self.world.power or self._may_lose_disk():
            self.world.lose_power(self._any())

    def _lose_power_of_all(self) -> None:
        if self.world.power or self._may_lose_disk():
            for node in self.world.nodes.values():
                self.world.lose_power(node)

    def _handoff(self) -> None:
        node = self._serving()
        if node is None or node.set is None:
            return
        for group, worker in node.workers.items():
            if worker.serving:
                self._resign(node, group)
                return

    def _resign(self, node: Node, group: GroupId) -> None:
        assert node.set is not None
        others = [name for name in node.set.replicas[group].placement if name != node.name]
        target = self.world.random.choice([None, *others])
        self.world.coverage["handoffs_asked"] += 1

        def resign(replicas: ReplicaHost, now: float) -> None:
            replicas.resign(group, target, now)

        self.world.turn(node, node.run_id, resign)

    def _archive_down(self) -> None:
        self.world.archive.down = True
        self.world.after(self.world.random.uniform(0.1, 1.0), self._archive_up)

    def _archive_up(self) -> None:
        self.world.archive.down = False
