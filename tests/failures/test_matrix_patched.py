"""Faults of the failure matrix that need patched processes (`tampering`)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.failures import faults_patched
from tests.failures.matrix import FULL_S, NO_STALL_MS, holds, named
from tests.failures.nodes import World, tampered_world
from tests.failures.tampering import COMPILER
from tests.support.cluster import PATIENT, wait_for

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def running() -> Iterator[World]:
    """The cluster of this module, started."""
    with tampered_world(more=PATIENT) as world:
        yield world.up()


@pytest.fixture
def world(running: World) -> World:
    """The same cluster, complete, and without processes that crashed too often in the last minute."""
    running.rest()
    wait_for("a cluster in full", running.in_full, FULL_S)
    return running


@pytest.mark.skipif(COMPILER is None, reason="needs a C compiler for the clock")
def test_clock_jumps_have_no_effect(world: World) -> None:
    """Timers fire once and in time, sessions do not expire, clients see no jump, and nothing fails over."""
    fault = faults_patched.ClockJumps()
    result = holds(world, fault, NO_STALL_MS - 1000 * fault.hold_s)
    assert result.failovers == 0, result.row()
    assert fault.max_client_error_s < min(map(abs, fault.jumps_s)) / 2


@pytest.mark.skipif(COMPILER is None, reason="needs a C compiler for the clock")
def test_a_wrong_clock_raises_an_alert(world: World) -> None:
    def told() -> list[str]:
        status = world.status("n1")
        return [row["about"] for row in status["alerts"] if row["name"] == "clock-off"] if status else []

    assert world.tampering is not None
    world.tampering.set_clock("n3", 60)
    try:
        wait_for("an alert", lambda: told() == ["node:n3"], FULL_S)
    finally:
        world.tampering.set_clock("n3", 0)
    wait_for("its end", lambda: not told(), FULL_S)


def test_lost_published_messages_are_requested_again(world: World) -> None:
    fault = faults_patched.PublishedLost()
    holds(world, fault, NO_STALL_MS - 1000 * fault.hold_s)


def test_a_node_gets_the_entries_that_zeromq_dropped(world: World) -> None:
    fault = faults_patched.HighWater()
    fault.groups = frozenset({0})
    holds(world, fault, NO_STALL_MS)
    wait_for("equal logs", lambda: equal_logs(world), FULL_S)


def equal_logs(world: World) -> bool:
    """Whether all replicas of all groups have all committed entries."""
    status = world.status()
    groups = status["groups"] if status else []
    rows = [(row["status"], row["head"] - group["commit"]) for group in groups for row in group["members"]]
    return rows == [("normal", 0)] * (3 * world.groups)


def stall_disk(world: World) -> int:
    """Stall the primary's disk until all clients are served, and return the number of failovers."""
    fault = faults_patched.StalledDisk()
    fault.until_served = True
    return holds(world, fault).failovers


def test_clients_are_served_while_a_disk_stalls(world: World) -> None:
    stall_disk(world)


def test_other_nodes_take_over_if_a_disk_stalls_the_event_loop() -> None:
    with tampered_world(more=f'{PATIENT}durability = "process"\n') as world:
        assert stall_disk(world.up()) >= 1


@pytest.mark.parametrize(
    "fault", [faults_patched.DieInInstall(), faults_patched.DieReplacingTail()], ids=named
)
def test_a_crash_during_an_install_keeps_the_previous_log(world: World, fault: faults_patched.Fault) -> None:
    """The install is atomic: a restart reads the whole old log."""
    fault.hold_s = min(fault.hold_s, 1.5)
    holds(world, fault, group=1)
