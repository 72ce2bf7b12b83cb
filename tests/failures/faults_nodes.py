"""Faults that add and remove nodes and split groups under load."""

from __future__ import annotations

import os
import re
import signal
import threading
from random import Random

from connserver.config.node_tables import names_of
from tests.failures.faults import FAULT_TIMEOUT_S, Fault
from tests.failures.nodes import Node, World
from tests.support.cluster import wait_for

NEW = "n4"
LATER = "n5"
CHANGE_S = 300.0
"""The longest time of a command that waits until groups have moved, on a busy machine."""
LATEST_KILL_S = 4.0
ATTEMPTS = 5


def add_node(world: World, name: str = NEW, replaces: str = "") -> None:
    """Start a machine for another node, which can replace one."""
    world.network.add(name)
    number = sum(1 for _ in world.folder.glob(f"{name}-*"))
    (state := world.folder / f"{name}-{number}").mkdir(mode=0o711)
    first, address = next(iter(world.nodes.values())), world.network.address(name)
    node = Node(
        name, address, state, world.file, world.network.inside(name), first.program, {**first.environment}
    )
    words = ("replace", replaces) if replaces else ("add",)
    _run(first, "node", *words, name, address, "--detach")
    world.nodes[name] = node
    node.start()
    node.wait_up()


def remove_node(world: World, name: str = NEW) -> None:
    """Remove a node, and wait until it has stopped."""
    _run(next(iter(world.nodes.values())), "node", "remove", name)
    node = world.nodes.pop(name)
    assert node.process is not None
    node.process.wait(FAULT_TIMEOUT_S)
    node.kill()


def _run(node: Node, *words: str) -> None:
    done = node.run(*words, "--yes", timeout_s=CHANGE_S)
    assert done.returncode == 0, done.stdout + done.stderr


def _holders(world: World) -> set[str]:
    """The nodes that have groups; empty while one moves."""
    status = world.status()
    if status is None or any(row["moving_to"] for row in status["groups"]):
        return set()
    return {name for row in status["groups"] for name in row["replicas"]}


class ChangeNodes(Fault):
    """A fourth node gets its share of the groups, gives it back, and leaves."""

    name = "change-nodes"
    needs_cuts = True

    def __init__(self) -> None:
        super().__init__()
        self._views: list[dict[int, int]] = []

    def prepare(self, world: World) -> None:
        self.groups = frozenset(range(world.groups))

    def strike(self, world: World) -> None:
        self._views.append(world.views())
        add_node(world)
        wait_for("groups on the new node", lambda: NEW in _holders(world), CHANGE_S)
        self._views.append(world.views())
        remove_node(world)
        self._views.append(world.views())

    def why_ineffective(self, world: World) -> str:
        moves = [sum(view >> 32 for view in views.values()) for views in self._views]
        return "" if len({*moves}) == 3 else f"the groups have not moved twice: {moves}"

    def end(self, world: World) -> None:
        for name in (NEW, LATER):
            if name in world.nodes:
                world.nodes.pop(name).kill()


class ReplaceNode(ChangeNodes):
    """The fourth node crashes when it has groups, and a fifth one replaces it."""

    name = "replace-node"

    def strike(self, world: World) -> None:
        self._views.append(world.views())
        add_node(world)
        wait_for("groups on the new node", lambda: NEW in _holders(world), CHANGE_S)
        self._views.append(world.views())
        world.nodes.pop(NEW).kill()
        add_node(world, LATER, replaces=NEW)
        wait_for("groups on the next node", lambda: _has_replaced(world), CHANGE_S)
        if NEW in names_of(world.file.read_text()):  # it did not count as dead yet, so it is only leaving
            _run(world.nodes["n1"], "node", "remove", NEW)
        remove_node(world, LATER)
        self._views.append(world.views())


def _has_replaced(world: World) -> bool:
    holders = _holders(world)
    return LATER in holders and NEW not in holders


class MoveGroups(Fault):
    """All groups of a node move away from it, to a fourth one. No process restarts."""

    name = "move"
    needs_cuts = True

    def prepare(self, world: World) -> None:
        if NEW not in world.nodes:
            add_node(world)
        self.groups = frozenset(range(world.groups))

    def strike(self, world: World) -> None:
        text = world.file.read_text()
        away = re.findall(r'name = "(n.)"\nleaving = true', text)
        giver = next(name for name in world.nodes if name not in away)
        text = text.replace("leaving = true\n", "")
        world.file.write_text(text.replace(f'name = "{giver}"\n', f'name = "{giver}"\nleaving = true\n'))
        _run(next(iter(world.nodes.values())), "apply")
        wait_for("moved groups", lambda: _holders(world) == {*world.nodes} - {giver}, CHANGE_S)

    def why_ineffective(self, world: World) -> str:
        return ""


class SplitGroup(Fault):
    """Splits a group. Each of its clients ends up in one of the two halves."""

    name = "split"

    def __init__(self) -> None:
        super().__init__()
        self._before = 0

    def prepare(self, world: World) -> None:
        self._before = len(world.views())
        self.groups = frozenset({self.target_group})

    def strike(self, world: World) -> None:
        _run(next(iter(world.nodes.values())), "group", "split", str(self.target_group))

    def why_ineffective(self, world: World) -> str:
        count = len(world.views())
        return "" if count == self._before + 1 else f"there are {count} groups after {self._before}"


class SplitAndKill(SplitGroup):
    """Kills the primary's worker at some point during a split of its group."""

    name = "split-kill-worker"

    def draw(self, random: Random) -> None:
        self._delay_s = random.uniform(0, LATEST_KILL_S)

    def prepare(self, world: World) -> None:
        super().prepare(world)
        node = self.primary(world)
        self._pid = world.living(f"w-{node}-{self.target_group}")
        self.groups = frozenset({self.target_group})

    def strike(self, world: World) -> None:
        timer = threading.Timer(self._delay_s, os.kill, (self._pid, signal.SIGKILL))
        timer.start()
        words = ("group", "split", str(self.target_group), "--yes")
        first = next(iter(world.nodes.values()))
        for _ in range(ATTEMPTS):  # as the command says if it is interrupted
            done = first.run(*words, timeout_s=CHANGE_S)
            if done.returncode == 0:
                break
        timer.join()
        assert done.returncode == 0, done.stdout + done.stderr
