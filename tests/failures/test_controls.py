"""Negative controls: the judge must find known bugs in real workers."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from tests.failures import trial
from tests.failures.controls import with_control
from tests.failures.faults_network import Cut, Isolate, Way
from tests.failures.load import Client, Load
from tests.failures.nodes import NODES, World, new_world
from tests.failures.transcript import Part
from tests.failures.wire import JSON
from tests.failures.workloads import names
from tests.support import network

pytestmark = pytest.mark.integration

GROUPS = 2

needs_cuts = pytest.mark.skipif(
    not network.possible(), reason="needs network namespaces, which only root may make"
)


class IsolateReaders(Isolate):
    """Starts the writers only after the old primary is cut off, so that no write precedes its reads."""

    def __init__(self, writers: list[Client]) -> None:
        super().__init__()
        self._writers = writers
        for writer in writers:
            writer.is_quiet = True

    def strike(self, world: World) -> None:
        super().strike(world)
        for writer in self._writers:
            writer.is_quiet = False


@needs_cuts
@pytest.mark.parametrize(
    ("name", "cut_off", "elsewhere", "kind"),
    [("async-acks", "writer", "reader", "lost"), ("local-reads", "reader", "writer", "stale")],
)
def test_the_judge_detects_replies_from_an_isolated_primary(
    name: str, cut_off: str, elsewhere: str, kind: str
) -> None:
    """Two clients use the isolated primary through the gateway of its node, two others the new primary.

    One of each changes or reads a counter, the other one registers.
    """
    with new_world(groups=GROUPS, **with_control(name)) as world:
        world.up()
        at = world.network.nodes.index(world.primaries()[0])
        user = names("user", "alone", world.groups)[0]
        # a client connects first to the gateway with the index `number + 1`
        other = names("user", "register", world.groups)[0]
        parts = [Part(at + 2, user, cut_off, JSON), Part(at + 3, user, elsewhere, JSON)]
        roles = {"reader": "looker", "writer": "keeper"}
        parts += [
            Part(part.number + len(NODES), other, roles[part.role], JSON, others=(other,)) for part in parts
        ]
        load = Load(world.gateways, parts, period_s=0.03)
        fault = IsolateReaders(load.clients[1::2]) if cut_off == "reader" else Isolate()
        result = trial.run_with_load(world, "counter", fault, load, 1, None)
    assert not result.ineffective, result.ineffective
    assert result.verdict.found[kind] and result.verdict.found["impossible"], result.verdict.reasons


class DeafGateway(Cut):
    """Drops what other nodes send to a backup's node, until its clients are served elsewhere.

    Requests of its gateway still arrive and are committed, but it gets no replies.
    """

    name = "deaf-gateway"

    def ways(self, world: World) -> Iterable[Way]:
        node = self.backup(world)
        return [(other, node) for other in world.network.nodes if other != node]


@needs_cuts
def test_the_judge_detects_requests_that_ran_twice() -> None:
    """A client gets no replies to requests that have run, and sends them again to another gateway."""
    with new_world(groups=GROUPS, **with_control("no-dedup")) as world:
        world.up()
        fault = DeafGateway(until_served=True)
        at = world.network.nodes.index(fault.backup(world))
        part = Part(at + 2, names("user", "again", world.groups)[0], "appender", JSON)
        load = Load(world.gateways, [part], period_s=0.03)
        result = trial.run_with_load(world, "list", fault, load, 1, None)
    assert not result.ineffective, result.ineffective
    assert result.verdict.found["doubled"]
