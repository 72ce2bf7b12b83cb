"""`Fault`, the base class of faults, and faults that kill processes or replace disks.

A fault that had no effect must not count as survived, so each fault checks afterwards that it took effect. A
supervisor gives up on a process after five crashes in a minute, so a fault kills the same process at most
three times.

The other faults are in `faults_stops` (suspended processes), `faults_network` (partitions), `faults_dns` (an
unresponsive DNS server), `faults_storage` (PostgreSQL), `faults_space` (full memory or disks),
`faults_patched` (patched processes), `faults_duplicate_node` (a replaced machine returns), `faults_planned`
(handoffs and settings), `faults_nodes` (membership changes) and `faults_recovery` (recovery from PostgreSQL).
`faults_gray` has those of `network_check`.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import time
from collections.abc import Iterable
from math import inf
from random import Random
from typing import ClassVar, Final

from tests.failures.judge_objects import AddError
from tests.failures.nodes import World, until
from tests.failures.transcript import Transcript
from tests.support.cluster import Mark, wait_for

FAULT_TIMEOUT_S = 60.0
"""The timeout for each step of a fault, such as the replacement of a killed process."""
SERVED_S: Final = 75.0
"""The longest time until all clients are served again after the end of a fault."""


class Fault:
    """One fault. An instance is used once.

    `hold_s`: seconds between `strike` and `heal`. `groups`: the groups that lose their primary, known after
    `prepare`. `hold_range_s`: the range from which `scripts/chaos` draws `hold_s`. `until_served`: the fault
    lasts until all clients are served despite it (at most `served_s`) instead of `hold_s`. `kept_until`:
    writes acknowledged after this time may be lost, because the cluster recovered from PostgreSQL.
    """

    name: ClassVar[str]
    hold_s: float = 0.0
    hold_range_s: ClassVar[tuple[float, float] | None] = None
    until_served: bool = False
    served_s: float = SERVED_S
    needs_cuts: ClassVar[bool] = False
    needs_tampering: ClassVar[bool] = False
    kept_until: float = inf

    def __init__(self) -> None:
        self.groups: frozenset[int] = frozenset()
        self.target_group = 0

    def draw(self, random: Random) -> None:
        """Choose `hold_s` at random, with a logarithmic distribution."""
        if self.hold_range_s is not None:
            least, most = self.hold_range_s
            self.hold_s = least * (most / least) ** random.random()

    @property
    def label(self) -> str:
        """The name for tables, with the duration if it was chosen at random."""
        return self.name if self.hold_range_s is None else f"{self.name}-{self.hold_s:.2f}s"

    def prepare(self, world: World) -> None:
        """Choose the processes or nodes, so that `strike` itself is fast."""

    def strike(self, world: World) -> None:
        """Cause the fault."""
        raise NotImplementedError

    def heal(self, world: World) -> None:
        """End the fault, and start what does not restart by itself."""

    def why_ineffective(self, world: World) -> str:
        """The reason why the fault had no effect, or "" if it had. Called after `heal`."""
        raise NotImplementedError

    def end(self, world: World) -> None:
        """Undo what `prepare` did; called after the trial, whatever its result."""

    def check_hidden_errors(self, world: World, transcript: Transcript, add_error: AddError) -> None:
        """Check for errors that clients cannot see."""

    # --- for subclasses --------------------------------------------------------------------------------

    def primary(self, world: World) -> str:
        """The primary's node of the target group. Sets `groups` to all groups with their primary there."""
        primaries = wait_for("a primary", world.primaries, FAULT_TIMEOUT_S)
        node = primaries[self.target_group]
        self.groups = frozenset(group for group, leader in primaries.items() if leader == node)
        return node

    def backup(self, world: World) -> str:
        """A node with a backup of the target group."""
        primaries = wait_for("a primary", world.primaries, FAULT_TIMEOUT_S)
        return next(name for name in reversed(world.network.nodes) if name != primaries[self.target_group])


class Nothing(Fault):
    """No fault, for comparison."""

    name = "nothing"
    hold_s = 1.0

    def strike(self, world: World) -> None:
        pass

    def why_ineffective(self, world: World) -> str:
        return ""


# --- kill -9 -----------------------------------------------------------------------------------------


class Kill(Fault):
    """Kills single processes with SIGKILL; their supervisor restarts them."""

    def __init__(self) -> None:
        super().__init__()
        self._victims: dict[str, int] = {}

    def victims(self, world: World) -> Iterable[str]:
        """The names of the processes."""
        raise NotImplementedError

    def prepare(self, world: World) -> None:
        self._victims = {name: world.living(name) for name in self.victims(world)}

    def strike(self, world: World) -> None:
        for name, pid in self._victims.items():
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:  # it was replaced after `prepare`
                self._victims[name] = world.living(name)
                os.kill(self._victims[name], signal.SIGKILL)

    def why_ineffective(self, world: World) -> str:
        for name, pid in self._victims.items():
            if not _replaced(world, name, pid):
                return f"{name} ({pid}) was not replaced"
        return "" if self._victims else "nothing was killed"


def _replaced(world: World, name: str, pid: int) -> bool:
    """Whether another process with this name runs, after waiting for it."""
    return until(name, lambda: world.pid(name) not in (0, pid), FAULT_TIMEOUT_S)


class KillWorker(Kill):
    """Kills the worker of a primary."""

    name = "kill-worker"

    def victims(self, world: World) -> Iterable[str]:
        node = self.primary(world)
        self.groups = frozenset({self.target_group})
        return [f"w-{node}-{self.target_group}"]


class KillBackupWorker(Kill):
    """Kills the worker of a backup."""

    name = "kill-backup-worker"

    def victims(self, world: World) -> Iterable[str]:
        return [f"w-{self.backup(world)}-{self.target_group}"]


class KillGossip(Kill):
    """Kills the gossip process of a primary, while its workers continue."""

    name = "kill-gossip"

    def victims(self, world: World) -> Iterable[str]:
        return [f"g-{self.primary(world)}"]


class KillBackupGossip(Kill):
    """Kills the gossip process of a backup."""

    name = "kill-backup-gossip"

    def victims(self, world: World) -> Iterable[str]:
        return [f"g-{self.backup(world)}"]


class KillGateway(Kill):
    """Kills a gateway with clients."""

    name = "kill-gateway"

    def victims(self, world: World) -> Iterable[str]:
        return ["gw-n3-0"]


class KillParts(Kill):
    """Kills all processes of a node except its supervisor."""

    name = "kill-parts"

    def victims(self, world: World) -> Iterable[str]:
        pids = world.nodes[self.primary(world)].pids()
        return sorted(name for name in pids if name[:2] in ("g-", "w-", "gw"))


class KillNode(Fault):
    """Kills all processes of a primary's node, the supervisor first, and restarts the node after `hold_s`."""

    name = "kill-node"
    hold_s = 2.0

    def __init__(self) -> None:
        super().__init__()
        self._node = ""
        self._dead: list[Mark] = []

    def choose(self, world: World) -> str:
        """The node."""
        return self.primary(world)

    def prepare(self, world: World) -> None:
        self._node = self.choose(world)
        self._dead = world.nodes[self._node].processes()

    def strike(self, world: World) -> None:
        kill_node(world, self._node, self._dead)

    def heal(self, world: World) -> None:
        world.nodes[self._node].start()
        world.nodes[self._node].wait_up()

    def why_ineffective(self, world: World) -> str:
        left = [mark for mark in self._dead if mark.alive()]
        return f"alive after SIGKILL: {left}" if left or not self._dead else ""


def kill_node(world: World, name: str, processes: list[Mark] | None = None) -> None:
    """Kill all processes of a node with SIGKILL."""
    node = world.nodes[name]
    for mark in node.processes() if processes is None else processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(mark.pid, signal.SIGKILL)
    node.kill()


class KillBackupNode(KillNode):
    """Kills all processes of a backup's node, and restarts the node after `hold_s`."""

    name = "kill-backup-node"

    def choose(self, world: World) -> str:
        return self.backup(world)


class LoseDisk(KillBackupNode):
    """Kills a backup's node, and deletes its folder before it starts again."""

    name = "lose-disk"

    def heal(self, world: World) -> None:
        self._kept = sum(1 for path in world.nodes[self._node].folder.rglob("*") if path.is_file())
        shutil.rmtree(world.nodes[self._node].folder)
        super().heal(world)

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or ("" if self._kept else "there was nothing on the disk")


class LosePrimaryDisk(LoseDisk):
    """Kills the primary's node, and deletes its folder before it restarts."""

    name = "lose-primary-disk"

    def choose(self, world: World) -> str:
        return self.primary(world)


class LoseDiskAndNode(Fault):
    """Kills both backups' nodes, and restarts one with an empty disk while the other stays down.

    Then only the primary has a log, so nothing can be committed, and `status` must say why and what to do.
    When the third node is back, the groups continue. `alone`: begin and end of this time, in monotonic
    seconds.
    """

    name = "lose-disk-and-node"
    hold_s = 0.5

    def __init__(self) -> None:
        super().__init__()
        self.alone = (0.0, 0.0)
        self.reasons: list[str] = []
        self._leader = self._lost = self._away = ""
        self._kept = 0

    def prepare(self, world: World) -> None:
        self._leader = self.primary(world)
        self._lost, self._away = (name for name in world.network.nodes if name != self._leader)
        self.groups = frozenset(world.views())  # including groups that earlier trials have split off

    def strike(self, world: World) -> None:
        for name in (self._lost, self._away):
            kill_node(world, name)
        began = time.monotonic()
        self._kept = sum(1 for path in world.nodes[self._lost].folder.rglob("*") if path.is_file())
        shutil.rmtree(world.nodes[self._lost].folder)
        world.nodes[self._lost].start()
        until("a reason", lambda: self._shows_reasons(world), FAULT_TIMEOUT_S)
        self.alone = began, time.monotonic()

    def _shows_reasons(self, world: World) -> bool:
        status = world.status(self._leader)
        rows = status["groups"] if status else []
        self.reasons = [row["reason"] for row in rows if row["state"] == "unavailable"]
        return len(self.reasons) == len(self.groups) and all("lost its log" in text for text in self.reasons)

    def heal(self, world: World) -> None:
        self.alone = self.alone[0], time.monotonic()
        world.nodes[self._away].start()
        for name in (self._lost, self._away):
            world.nodes[name].wait_up()

    def why_ineffective(self, world: World) -> str:
        if not self._kept:
            return "there was nothing on the disk"
        # "was stopped": the gossip process can still announce its exit after its supervisor was killed
        away = re.compile(
            rf"{self._lost} lost its log.*node {self._away} (is dead|was stopped): start it again"
        )
        if all(map(away.search, self.reasons)) and len(self.reasons) == len(self.groups):
            return ""
        return f"status did not say why the groups are not served: {self.reasons}"


class KillAll(Fault):
    """Kills all processes of all nodes at once, and restarts the nodes."""

    name = "kill-all"

    def __init__(self) -> None:
        super().__init__()
        self._dead: list[Mark] = []

    def prepare(self, world: World) -> None:
        self.groups = frozenset(range(world.groups))
        self._dead = [mark for node in world.nodes.values() for mark in node.processes()]

    def strike(self, world: World) -> None:
        world.kill_all(self._dead)

    def heal(self, world: World) -> None:
        world.up()

    def why_ineffective(self, world: World) -> str:
        left = [mark for mark in self._dead if mark.alive()]
        return f"alive after SIGKILL: {left}" if left or not self._dead else ""


class KillInViewChange(Kill):
    """Kills the primary's gossip process, and another one during the view change that follows."""

    name = "kill-in-view-change"

    def __init__(self, delay_s: float = 0.15) -> None:
        super().__init__()
        self._delay_s = delay_s

    def victims(self, world: World) -> Iterable[str]:
        leader = self.primary(world)
        other = self.backup(world)
        return [f"g-{leader}", f"g-{other}"]

    def strike(self, world: World) -> None:
        first, second = self._victims.values()
        os.kill(first, signal.SIGKILL)
        time.sleep(self._delay_s)  # part of the fault: the second one is killed during the view change
        os.kill(second, signal.SIGKILL)


class RestartLoop(Kill):
    """Kills the primary's worker three times in succession, which the supervisor still accepts."""

    name = "restart-loop"
    _struck = ""

    def victims(self, world: World) -> Iterable[str]:
        self._struck = self.primary(world)
        self.groups = frozenset({self.target_group})
        return [f"w-{self._struck}-{self.target_group}"]

    def strike(self, world: World) -> None:
        for turn in range(3):
            if turn:
                wait_for("its successor", lambda: self._succeeded(world), FAULT_TIMEOUT_S)
            self.prepare(world)  # also at first: the group can have moved since the load began
            super().strike(world)

    def _succeeded(self, world: World) -> bool:
        """Whether status shows a new primary; it can be a moment old."""
        return world.primaries().get(self.target_group, self._struck) != self._struck
