"""Gray failures: nodes keep sending heartbeats, but lose packets, ports, PostgreSQL or CPU time.

A *condition* sets such a failure up at the primary's node or everywhere, and `Gray` checks the reaction.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Final, Literal

from connserver.config.ports import worker_ports
from tests.failures import packets
from tests.failures.faults import Fault, kill_node
from tests.failures.judge_objects import AddError
from tests.failures.nodes import GATEWAY_PORT, World, until
from tests.failures.transcript import Transcript

REACTION_S: Final = 30.0


@dataclass
class Scene:
    """What a condition acts on. It adds its cleanup to `stack`, and tests of its effect to `proofs`."""

    world: World
    nodes: list[str]
    stack: ExitStack = field(default_factory=ExitStack)
    proofs: list[Callable[[], object]] = field(default_factory=list)
    recoveries: dict[str, Callable[[], object]] = field(default_factory=dict)
    """What must become true while the condition lasts."""

    def drop(self, node: str, *matches: str) -> None:
        """Drop the matching packets that arrive at a node."""
        self.stack.enter_context(packets.dropping(self.world.network, node, matches))
        self.proofs.append(lambda: packets.has_dropped(self.world.network))


Condition = Callable[[Scene], None]


class Gray(Fault):
    """Holds `conditions` at a primary's node, or `everywhere`.

    `expects` "service": all clients are served after `lasts_s`, before the fault ends; "handoff": the node
    also gives up its primaries; "no handoff": none does; "safety": only the judge's rules apply.
    """

    name = "gray"
    needs_cuts = True
    served_s = REACTION_S

    def __init__(
        self,
        *conditions: Condition,
        expects: Literal["service", "handoff", "no handoff", "safety"] = "service",
        everywhere: bool = False,
        lasts_s: float = 10.0,
    ) -> None:
        super().__init__()
        self.until_served = expects in ("service", "handoff")
        self._conditions, self._expects, self._everywhere = conditions, expects, everywhere
        self._lasts_s = REACTION_S if expects == "no handoff" else lasts_s
        self._errors: list[str] = []
        self._took_effect = False

    def prepare(self, world: World) -> None:
        self._scene = Scene(world, [*world.nodes])
        if not self._everywhere:
            self._scene.nodes = [self.primary(world)]

    def strike(self, world: World) -> None:
        scene, began, alerts = self._scene, time.monotonic(), _handoff_alerts(world)
        for condition in self._conditions:
            condition(scene)
        if self._expects == "handoff":
            scene.recoveries["handed over"] = lambda: (
                _handoff_alerts(world) > alerts and self._has_left(world)
            )
        for what, is_done in scene.recoveries.items():
            if until(what, is_done, REACTION_S, interval_s=0.5):
                print(f"    {what} after {time.monotonic() - began:.0f} s", flush=True)
            else:
                self._errors.append(f"not {what} within {REACTION_S:g} s")
        time.sleep(max(0, began + self._lasts_s - time.monotonic()))  # the fault itself
        if self._expects == "no handoff" and _handoff_alerts(world) > alerts:
            self._errors.append("a primary was handed over, although all nodes were affected")
        self._took_effect = all(proof() for proof in scene.proofs)

    def _has_left(self, world: World) -> bool:
        primaries = world.primaries()
        return len(primaries) == world.groups and self._scene.nodes[0] not in primaries.values()

    def heal(self, world: World) -> None:
        self._scene.stack.close()

    end = heal

    def why_ineffective(self, world: World) -> str:
        return "" if self._took_effect else "no packet or process was affected"

    def check_hidden_errors(self, world: World, transcript: Transcript, add_error: AddError) -> None:
        for error in self._errors:
            add_error("bug", error)


def _handoff_alerts(world: World) -> int:
    logs = (
        log for node in world.nodes.values() for log in (node.state / "failures" / "log").glob("g-*.log*")
    )
    return sum(log.read_text(errors="replace").count("name=primary-moved") for log in logs)


def dropped(match: str) -> Condition:
    """Drops the matching packets between the nodes and their peers, in both directions."""

    def apply(scene: Scene) -> None:
        network = scene.world.network
        for node in network.nodes:
            sources = network.nodes if node in scene.nodes else scene.nodes
            scene.drop(node, *(f"ip saddr {network.address(source)} {match}" for source in sources))

    return apply


def loss(percent: int) -> Condition:
    """Drops packets at random."""
    return dropped(f"numgen random mod 100 < {percent}")


def round_trip(ms: int) -> Condition:
    """Puts all nodes this far apart."""
    return lambda scene: scene.proofs.append(
        scene.stack.enter_context(packets.delaying(scene.world.network, ms / 2000))
    )


def closed_ports(scene: Scene) -> None:
    """Only clients can connect to the nodes."""
    for node in scene.nodes:
        config = scene.world.nodes[node].config()
        scene.drop(node, f"tcp dport {config.node(node).gossip_port}-{max(worker_ports(config, node))}")


def closed_worker_ports(scene: Scene) -> None:
    """No other machine can connect to the nodes' workers."""
    for node in scene.nodes:
        scene.drop(
            node, *(f"tcp dport {port}" for port in worker_ports(scene.world.nodes[node].config(), node))
        )


def no_postgres(scene: Scene) -> None:
    """The nodes receive nothing from PostgreSQL."""
    for node in scene.nodes:
        scene.drop(node, f"tcp sport {scene.world.database.port}")


def forgotten_connections(scene: Scene) -> None:
    """A firewall forgets a node's connections, except those of clients. Both ends must give them up."""
    network, (node,) = scene.world.network, scene.nodes
    own = {row for row in packets.connections(network, node) if row[2] != GATEWAY_PORT}
    dead = {
        name: {
            (network.address(node), port, remote)
            for peer, remote, port in own
            if peer == network.address(name)
        }
        for name in network.nodes
    } | {node: own}
    for name, rows in dead.items():
        scene.drop(name, *("ip saddr {} tcp sport {} tcp dport {}".format(*row) for row in rows))
    scene.recoveries[f"rid of {len(own)} dead connections"] = lambda: (
        not any(rows & packets.connections(network, name) for name, rows in dead.items())
    )
    scene.recoveries["healthy"] = lambda: not scene.world.health_problem()


def vanished(scene: Scene) -> None:
    """A machine disappears without closing a connection, and boots again."""
    world, (node,) = scene.world, scene.nodes
    scene.stack.callback(world.up)
    scene.drop(node, "")
    for other in world.nodes.keys() - {node}:
        scene.drop(other, f"ip saddr {world.network.address(node)}")
    kill_node(world, node, world.nodes[node].processes())


def throttled(prefix: str, stop_s: float, run_s: float) -> Condition:
    """Suspends the nodes' processes whose names have this prefix for most of the time."""

    def apply(scene: Scene) -> None:
        running = (scene.world.nodes[node].pids() for node in scene.nodes)
        pids = [pid for each in running for name, pid in each.items() if name.startswith(prefix)]

        def cycle() -> None:
            for number, seconds in ((signal.SIGSTOP, stop_s), (signal.SIGCONT, run_s)):
                for pid in pids:
                    with suppress(ProcessLookupError):
                        os.kill(pid, number)
                time.sleep(seconds)  # the fault itself

        scene.stack.enter_context(packets.in_background(cycle))
        scene.proofs.append(lambda: pids)

    return apply


def overload(scene: Scene) -> None:
    """Six busy processes compete for each CPU core of the machine that all nodes share."""
    spin = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    for _ in range(6 * len(os.sched_getaffinity(0))):
        process = scene.stack.enter_context(subprocess.Popen([sys.executable, "-c", spin]))
        scene.stack.callback(process.kill)
    scene.proofs.append(lambda: process.poll() is None)
