"""Players trade while the machine with the embedded PostgreSQL fails, and another fault hits the switch.

Gossip, workers and checkpoints are real. Each generation has its own simulated database on its holder.
"""

from __future__ import annotations

from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import permutations
from unittest.mock import patch

from connserver.cluster.messages import ArchiveReplacement, ProcessRecord, ProcessTable
from connserver.errors import DatabaseUnreachable
from gossip import archive_choice
from gossip.archive_choice import StartupArchive
from partition.process import checkpointer, worker_state
from tests.simulation.whole.archiver import Archive
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.processes import Process
from tests.simulation.whole.runner import arrive, settle
from tests.simulation.whole.settings import LONG_WINDOW_S, SimulatedPlaces
from tests.simulation.whole.world import WholeWorld

SILENCE_S, REPORT_S, TIMEOUT_S = 2.0, 0.2, 40.0
FIRST = ArchiveReplacement(1, node="n1")


class FailoverWorld(WholeWorld):
    """The machines in `off` stay down."""

    def __init__(self, seed):
        super().__init__(seed)
        self.settings.window_s = LONG_WINDOW_S
        self.off, self.bots = set(), []
        self.databases = {FIRST.rank: self.archive}
        for node in self.whole_nodes:
            node.archive = StartupArchive(FIRST, fails_over=True)

    def draw_timing(self, rng):
        return replace(super().draw_timing(rng), keeps_checkpoints=True, checkpoint_bytes=0)

    @contextmanager
    def playing(self, folder):
        """Start with trimmed logs. At the end, heal everything, and check all data and the archive."""
        patches = (
            (archive_choice, "SILENCE_S", SILENCE_S),
            (worker_state, "stored_replacement", lambda config: Process.current.node.archive.current),
            (worker_state, "Checkpointer", partial(checkpointer.Checkpointer, run=lambda work: work())),
            (SimulatedPlaces, "node_dir", lambda places, node: folder / node),
        )
        with simulated_environment(self), ExitStack() as stack:
            for each in patches:
                stack.enter_context(patch.object(*each))
            for name in self.nodes:
                (folder / name).mkdir()
            self.heal()
            self._supervise()
            self.run_until(2.0)
            arrive(self, self.bots, 60)
            self.until(
                lambda: all(each.log.base for node in self.whole_nodes for each in node.set.replicas.values())
            )
            yield self
            self.power_on(*self.nodes)
            self.until(lambda: all(bot.done for bot in self.bots) and self.is_archived())
            settle(self, self.bots)
            self.judge.check_whole(self.bots)
            self.end()

    def until(self, condition):
        self.run_until(self.now + TIMEOUT_S, condition)
        assert condition(), [node.archive for node in self.whole_nodes]

    def power_off(self, *names):
        self.off.update(names)
        for name in names:
            self.kill(self.nodes[name], "power_loss")

    def shut_down(self, *names):
        """Stop the workers gracefully, and then their machines."""
        seats = [seat for name in names for seat in self.nodes[name].seats.values()]
        running = [(seat.process, seat.worker) for seat in seats if seat.process and seat.process.alive]
        for process, worker in running:
            process.run(partial(worker._stop, "a signal", 0))
        self.until(lambda: not any(process.alive for process, _ in running))
        self.crash(*names)

    def crash(self, *names):
        """Kill all processes. Unlike after `power_off`, the machines refuse connections."""
        self.off.update(names)
        for name in names:
            self.kill(self.nodes[name], "node")

    def power_on(self, *names):
        self.off.difference_update(names)
        self.heal()

    def isolate(self, name):
        self.cuts |= {link: True for link in permutations(self.nodes, 2) if name in link}

    def boot(self, node):
        if node.name not in self.off:
            super().boot(node)

    def is_archived(self):
        """Whether all running machines use the newest database, and that has a consistent snapshot."""
        running = [node for node in self.whole_nodes if node.gossip]
        newest = max(node.archive.proposal.rank for node in running)
        is_agreed = all(
            self.archive_of(node) is self.archive and node.archive.current.rank >= newest for node in running
        )
        return is_agreed and not self.archive.lacks()

    def archive_of(self, node):
        wanted = node.archive.current
        holder = self.nodes[wanted.node]
        is_served = holder.gossip and holder.archive.current == wanted
        return (
            self.databases.get(wanted.rank) if is_served and not self.is_cut(node.name, holder.name) else None
        )

    def _supervise(self):
        self.after(REPORT_S, self._supervise)
        for node in (node for node in self.whole_nodes if node.gossip):
            current = node.archive.current
            if current.node == node.name and current.rank not in self.databases:
                self.databases[current.rank] = Archive(self)
                self.archive = self.databases[max(self.databases)]
            row = storage_row(node.name, current if self.archive_of(node) else None)
            state = {"state": "ok" if row.state == "ready" else "down"}
            node.gossip.supervisor_reports(ProcessTable(node.name, [row], state))


def storage_row(node, reached):
    """What a supervisor reports about a storage process that reaches this database, or none."""
    if reached is not None:
        return ProcessRecord(node, "storage", "storage", 1, "ready", 0, reached.description, "")
    return ProcessRecord(
        node, "storage", "storage", 1, "starting", 0, "", "down", reason_code=DatabaseUnreachable.code
    )
