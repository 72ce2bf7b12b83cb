"""A mesh whose nodes have a cluster.toml, and supervisors that restart them with other settings."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any

from connserver.cluster.messages import ProcessRecord, ProcessTable, RestartNode
from connserver.config import ClusterConfig, NodeConfig
from connserver.config.active_settings import begin
from connserver.config.shared import shared_text, with_shared
from connserver.limits import Limits
from gossip.settings.rollout import AWAY
from gossip.settings.tracker import StartupSettings
from tests.unit.gossip.mesh import Mesh
from tests.unit.gossip.mesh_host import Host

SUPERVISOR = b"supervisor:1"
STEP_S = 0.1
STOP_S, LOAD_S = 0.3, 0.6
"""How long a node needs to stop, and to load its groups afterwards."""


def file(burst: int, names: tuple[str, ...] = ("n1", "n2", "n3"), moved: tuple[str, ...] = ()) -> str:
    """The shared settings of a cluster.toml. `moved`: nodes with another port."""
    nodes = tuple(NodeConfig(name=name, gossip_port=9500 if name in moved else 9400) for name in names)
    return shared_text(ClusterConfig(nodes=nodes, limits=Limits(burst=burst)))


@cache
def _port(text: str, name: str) -> int:
    nodes = with_shared(ClusterConfig(), text).nodes
    return next((node.gossip_port for node in nodes if node.name == name), 9400)


OLD, NEW, OTHER = file(1), file(2), file(3)


class SettingsMesh(Mesh):
    """`files`: the cluster.toml of each node. `broken`: with these settings no worker becomes ready.
    `unusable`: with these no gossip process starts. `lame`: groups whose workers never become ready."""

    def __init__(self, names: tuple[str, ...] = ("n1", "n2", "n3"), groups: int = 2) -> None:
        super().__init__(names, groups)
        self.files = dict.fromkeys(names, file(1, names))
        self.broken = self.unusable = "-"
        self.lame: set[int] = set()
        self.crashing: set[tuple[str, int]] = set()
        """The workers, by node and group, that crash until their node restarts."""
        self.stop_s = STOP_S
        self.running: dict[str, str] = {}
        self.restarted: list[str] = []
        """Nodes in the order in which they restarted for new settings."""
        self.asked_to_stop: set[str] = set()
        """Removed nodes that have given up their groups. A real supervisor would stop them."""
        self._rolled: set[str] = set()
        self._down: dict[str, float] = {}
        self._loading: dict[str, float] = {}
        self._pid = 100

    def _started_with(self, host: Host) -> StartupSettings:
        name = host.name
        host.disk.settings = begin({name: host.disk.settings}, self.files[name], is_alone=False)[name]
        if host.disk.settings.text == self.unusable:  # the supervisor has seen it crash five times
            host.disk.settings = replace(host.disk.settings, is_failed=True)
        text = self.running[name] = host.disk.settings.text or self.files[name]
        host.connected_with.clear()
        return StartupSettings(host.disk.settings, text, lambda other: other == text)

    def _give(self, host: Host, how: str, sender: Any, message: Any) -> None:
        """A subscriber needs the address of the publisher; for other messages either connection will do."""
        if (
            how == "local"
            or self._finds(host.name, sender)
            or (not how.startswith("published") and self._finds(sender, host.name))
        ):
            super()._give(host, how, sender, message)

    def _finds(self, name: str, peer: str) -> bool:
        used = self.hosts[name].connected_with.get(peer, self.running[name])
        return _port(used, peer) == _port(self.running[peer], peer)

    def up(self, *names: str) -> None:
        """Start nodes with their supervisors; their workers follow."""
        self.start(*names)
        for name in names or self.names:
            self._down.pop(name, None)
            self._loading[name] = self.now + LOAD_S

    def down(self, name: str, seconds: float = STOP_S) -> None:
        """All processes of a node exit, and start again after this time."""
        if self.hosts[name].node is not None:
            self.kill(name)
        self._down[name] = self.now + seconds
        self._loading.pop(name, None)
        self.crashing = {worker for worker in self.crashing if worker[0] != name}

    def keep_crashing(self, name: str, group: int) -> None:
        """End a worker, whose successors never finish their start."""
        self.crash_worker(name, self.worker(name, group).pid)
        self.crashing.add((name, group))

    def pass_time(self, seconds: float) -> None:
        """Like `run`, with supervisors."""
        for _ in range(round(seconds / STEP_S)):
            self.run(STEP_S)
            for name, host in self.hosts.items():
                self._supervise(name, host)
            self.check()

    def _supervise(self, name: str, host: Host) -> None:
        if host.node is None:
            if self._down.get(name, float("inf")) <= self.now:
                self.up(name)
            return
        if name in self._loading and self._loading[name] <= self.now and self.running[name] != self.broken:
            del self._loading[name]
            for group in set(range(self.groups)) - self.lame:
                self._pid += 1
                self.attach(name, group, self._pid)
        state = "starting" if name in self._loading else "ready"
        rows = [ProcessRecord(name, "worker", f"w-{name}-{self.groups}", 1, state, 0, "", "")]  # for all
        rows += [
            ProcessRecord(name, "worker", f"w-{name}-{group}", 1, "starting", 3, "", "", "aborted")
            for node, group in sorted(self.crashing)
            if node == name
        ]
        self.local(name, SUPERVISOR, ProcessTable(name, rows, {}))
        told = [message for message in self.got(name, SUPERVISOR) if isinstance(message, RestartNode)]
        if name not in self._loading:
            self._rolled.discard(name)
        if told and host.disk.settings.is_removed:
            host.inbox.clear()
            assert host.disk.placement and not host.disk.placement.groups_of(name)
            self.asked_to_stop.add(name)
        elif told:
            host.inbox.clear()
            # A node without groups takes no replica down, and has no workers to wait for.
            is_spare = host.disk.placement is not None and not host.disk.placement.groups_of(name)
            if not is_spare:
                assert not self._rolled - {name}, f"{name} restarts, and {self._rolled} is not back yet"
                self._rolled.add(name)
            self.restarted.append(name)
            self.perform(name, host.machine.stopping(self.now))
            self.down(name, self.stop_s)

    def check(self) -> None:
        """Two nodes never have their turn at once."""
        turns = [
            name for name, host in self.hosts.items() if host.node and host.node.settings.use().turn in AWAY
        ]
        assert len(turns) <= 1, f"{turns} restart at the same time"

    def numbers(self) -> set[int]:
        """The numbers of the active settings that the nodes know."""
        return {host.disk.settings.in_force.number for host in self.hosts.values()}


def settled(names: tuple[str, ...] = ("n1", "n2", "n3")) -> SettingsMesh:
    """Nodes that serve, and agree on their first settings."""
    mesh = SettingsMesh(names)
    mesh.up()
    mesh.pass_time(5.0)
    assert mesh.numbers() == {1} and mesh.restarted == []
    assert mesh.route_states("n1") == ["ready"] * mesh.groups
    return mesh


__all__ = ["NEW", "OLD", "OTHER", "SettingsMesh", "file", "settled", "with_shared"]
