"""The faults of the other simulations, as steps of a plan. In the end, all replicas agree."""

from __future__ import annotations

from functools import partial

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.stored import Stored
from tests.simulation.whole.nemesis import WholeNemesis
from tests.simulation.whole.world import WholeWorld

DURATIONS_S = (0.1, 0.4, 1.2)


class PlannedNemesis(WholeNemesis):
    """Strikes only when it is told to."""

    def __init__(self, world: WholeWorld) -> None:
        self.world = self.whole = world

    def strike(self, turn: Turn, *faults: str) -> None:
        getattr(self, f"_{turn.pick(faults)}")()


class Nodes(Feature):
    @action(1.5)
    def crash(self, turn: Turn) -> None:
        PlannedNemesis(self.world).strike(
            turn, "kill", "kill_worker", "kill_worker", "kill_gossip", "kill_gateway"
        )

    @action(0.2)
    def crash_all(self, turn: Turn) -> None:
        # The nodes' clocks differ by more than this outage lasts, so time can restart before a due timer.
        self.run.feature(Handlers).expected.append("a request has overtaken a timer")
        self.world.crash_all()

    @action(0.3)
    def shut_down_workers(self, turn: Turn) -> None:
        for seat in self.world.running_seats():
            seat.process.loop.call_soon(seat.worker._stop, "SIGTERM", 0)

    @action(0.7)
    def pause(self, turn: Turn) -> None:
        PlannedNemesis(self.world).strike(
            turn, "pause", "pause_primary", "pause_worker", "suspend", "false_suspicion"
        )

    @action(0.3)
    def step_clock(self, turn: Turn) -> None:
        turn.pick(self.world.whole_nodes).clock_error_s = turn.pick((1, -1, 30))

    def end_faults(self) -> None:
        self.world.heal()

    def check_settled(self, stored: Stored) -> None:
        require(all(node.gossip for node in self.world.whole_nodes), "a node does not start")
        self.world.judge.check_converged()

    def check(self, stored: Stored) -> None:
        for seat in self.world.primaries():
            seat.process.run(seat.worker._active.primary.group.check_invariants)


class Disks(Feature):
    @action(0.6)
    def lose(self, turn: Turn) -> None:
        if not self.world.alone:
            PlannedNemesis(self.world).strike(turn, "lose_disk", "flip_bit", "lose_power")

    @action(0.4)
    def fill(self, turn: Turn) -> None:
        node = turn.pick(self.world.whole_nodes)
        self.world.fill_disk(node, turn.pick(DURATIONS_S), has_reserve=bool(turn.dice % 2))

    @action(0.3)
    def tear_writes(self, turn: Turn) -> None:
        self.world.faults.slow = 0.05
        self.world.faults.crash_on_append = 0.004

    @action(0.5)
    def stop_database(self, turn: Turn) -> None:
        self.world.archive.down = True
        self.world.after(2 * turn.pick(DURATIONS_S), partial(setattr, self.world.archive, "down", False))


class Network(Feature):
    @action(1)
    def partition(self, turn: Turn) -> None:
        PlannedNemesis(self.world).strike(
            turn, "cut_one_way", "cut_link", "isolate", "isolate_primary", "flap"
        )
        self.world.after(turn.pick(DURATIONS_S), self.world.cuts.clear)

    @action(1)
    def disturb_connections(self, turn: Turn) -> None:
        PlannedNemesis(self.world).strike(turn, "break_connections", "stall_connections")

    @action(0.3)
    def lose_messages(self, turn: Turn) -> None:
        self.world.faults.loss = self.world.faults.duplication = 0.05
        self.world.wires.loss = 0.1
        self.world.wires.choke = 0.01
