"""Splits a group while clients use it, with the real workers and gateways.

The world starts with one group. The logs and workers of the second exist from the start, and wait until the
archive has that group.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from connserver.cluster.messages import AdminRequest
from connserver.protocol.ids import GroupId, Groups, even_groups, split_base_op
from gossip.consensus.replica import Replica
from tests.simulation.whole.bots import Bot
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.nemesis import WholeNemesis
from tests.simulation.whole.runner import HEALED_S, settle
from tests.simulation.whole.settings import PLUGIN
from tests.simulation.whole.world import WholeWorld

HALVES = Groups((0, 32_768))
OLD, NEW = GroupId(0), GroupId(1)
USERS = 6
REQUESTS = 60
SPLIT_AT_S = 1.0
"""The time at which the operator requests the split."""
REQUEST_RETRY_S = 0.3


class SplitWorld(WholeWorld):
    """A world with one group and an operator who splits it."""

    def __init__(self, seed: int, plugins: tuple[Path, ...] = (PLUGIN,)) -> None:
        super().__init__(seed, groups=len(HALVES), plugins=plugins)
        self.settings.groups = 1
        self.archive.rows.pop(NEW)
        self.archive.history.pop(NEW)
        self.archive.groups, self.archive.round = even_groups(1), 0
        self.served_at = 0.0
        self.after(SPLIT_AT_S, self._ask)

    def _follow_era(self, group: GroupId, replica: Replica) -> None:
        """The log of the new group begins before the archive has the group."""
        if group in self.archive.rows:
            super()._follow_era(group, replica)
        elif replica.era > self.checkers.eras[group][-1].era:
            self.judge.era_begun(group, replica.era, replica.log, split_base_op(group))

    @property
    def _is_served(self) -> bool:
        return any(self.serves(node, NEW) for node in self.nodes.values())

    def _ask(self) -> None:
        """Repeat the operator's requests until clients can use both groups."""
        if self._is_served:
            self.served_at = self.now
            return
        self.after(REQUEST_RETRY_S, self._ask)
        if NEW not in self.archive.rows:
            request = AdminRequest(1, "worker.divide", {"firsts": [*HALVES.firsts]})
            for node in self.whole_nodes:
                seat = node.seats.get(OLD)
                if seat and seat.process and seat.process.alive and seat.worker and seat.worker._active:
                    seat.process.run(partial(seat.worker._on_admin, request))


def run(seed: int, *, faults: bool) -> SplitWorld:
    """Split the group of a busy world. Raise Violation or AssertionError if clients notice more than a
    pause.
    """
    world, bots = SplitWorld(seed), list[Bot]()
    with simulated_environment(world):
        for node in world.nodes.values():
            world.boot(node)
        world.run_until(0.5)
        users = world.settings.names("user", OLD, USERS)
        rooms = world.settings.names("room", OLD, 3)
        bots += [
            Bot(world, user, [other for other in users if other != user], rooms, REQUESTS) for user in users
        ]
        if faults:
            nemesis = WholeNemesis(world, bots)
            world.run_until(4.0)
            nemesis.stopped = True
            world.heal()
        world.run_until(world.now + HEALED_S, lambda: bool(world.served_at) and all(bot.done for bot in bots))
        assert world.served_at, "the new group is not served"
        for bot in bots:
            assert bot.done, f"{bot.user} still waits for {[asked.message for asked in bot.open.values()]}"
        world.heal()
        settle(world, bots)
        world.judge.check_whole(bots)
        world.end()
    return world
