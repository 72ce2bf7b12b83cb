"""The failure matrix on real processes: each fault once, under load.

All trials use one cluster of three nodes, with different users and rooms, and leave it complete.
`scripts/chaos` runs the same trials for hours, in all combinations.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
from collections.abc import Iterator

import psutil
import pytest

from tests.failures import (
    crowd,
    faults,
    faults_network,
    faults_planned,
    faults_stops,
    faults_storage,
    trial,
)
from tests.failures.audit import Auditor
from tests.failures.faults import Fault
from tests.failures.inventory import ALL_KINDS, Settlement, differences, inventory
from tests.failures.line import Line
from tests.failures.matrix import FULL_S, NO_STALL_MS, holds, named
from tests.failures.nodes import LINGERING_ALERTS, World, new_world
from tests.failures.reading import read
from tests.failures.tampering import read_log
from tests.failures.transcript import OPENED, Transcript
from tests.failures.workloads import home, names
from tests.support.cluster import Mark, wait_for

pytestmark = pytest.mark.integration

SMALL_LOGS = "[replication]\nwal_max_bytes = 33554432\n"
"""Logs are truncated early if they have more than half of this."""
LARGE = 900_000
"""Characters in a large object."""
CROWD = 50
START_MS = 180_000
"""The longest pause if all nodes restart at once on one machine."""
REPLY_DELAY_S = 0.25
"""A reply that was committed before a fault can arrive this long after it."""


@pytest.fixture(scope="module")
def running() -> Iterator[World]:
    """The cluster of this module, started."""
    with new_world(more=SMALL_LOGS) as world:
        yield world.up()


@pytest.fixture
def world(running: World) -> World:
    """The same cluster, complete, and without processes that crashed too often in the last minute."""
    running.rest()
    wait_for("a cluster in full", running.in_full, FULL_S)
    return running


# --- backups -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", [faults.KillBackupWorker(), faults_stops.StopBackupNode(1.0)], ids=named)
def test_a_failed_backup_does_not_delay_its_group(world: World, fault: Fault) -> None:
    """Only clients of its gateway and of groups with their primary there may have to wait."""
    assert isinstance(fault, faults.KillBackupWorker | faults_stops.StopBackupNode)
    fault.groups = frozenset({0})
    holds(world, fault, NO_STALL_MS)


# --- primaries -----------------------------------------------------------------------------------------


@pytest.mark.ci
@pytest.mark.parametrize(
    "fault", [faults.KillWorker(), faults.KillGossip(), faults.KillNode(), faults.KillParts()], ids=named
)
def test_requests_run_once_if_the_primary_is_killed(world: World, fault: Fault) -> None:
    result = holds(world, fault, group=1)
    assert result.failovers >= 1, result.row()


@pytest.mark.ci
@pytest.mark.parametrize(
    "fault",
    [
        faults_stops.StopWorker(1.0),
        faults_stops.StopGossip(1.0),
        faults_stops.StopNode(4.0),
        faults_stops.ShortStops((0.05, 0.15, 0.3)),
    ],
    ids=named,
)
def test_requests_run_once_if_the_primary_is_suspended(world: World, fault: Fault) -> None:
    holds(world, fault, group=2)


@pytest.mark.parametrize("fault", [faults_planned.NewSettings(), faults_planned.EditedFile()], ids=named)
def test_settings_change_while_clients_play(world: World, fault: Fault) -> None:
    holds(world, fault, group=1)


def test_members_receive_all_events_while_the_workers_of_a_room_crash(world: World) -> None:
    """Group 3 has a room with members on all gateways; each receives each event once, in order."""
    result = holds(world, faults.RestartLoop(), START_MS, group=3)
    assert result.failovers >= 3, result.row()
    talkers = {part.number: part for part in result.transcript.parts if part.role == "talker"}
    assert 3 in {home("room", part.room, world.groups) for part in talkers.values()}
    begun: dict[str, set[bytes]] = {part.room: set() for part in talkers.values()}
    for record in result.transcript.records:
        if record.what == OPENED and record.connection == 1 and record.client in talkers:
            begun[talkers[record.client].room].add(record.data)
    assert [len(gateways) for gateways in begun.values()] == [3] * len(begun)


@pytest.mark.ci
def test_reads_writes_and_swaps_are_linearizable_while_the_primary_is_killed(world: World) -> None:
    holds(world, faults.KillWorker(), workload="register")


def test_a_second_crash_during_a_view_change_loses_nothing(world: World) -> None:
    holds(world, faults.KillInViewChange())


# --- the network ---------------------------------------------------------------------------------------


@pytest.mark.ci
@pytest.mark.parametrize(
    "fault",
    [
        faults_network.LinkDown(until_served=True),
        faults_network.OneWay(until_served=True),
        faults_network.Isolate(until_served=True),
    ],
    ids=named,
)
def test_clients_are_served_during_a_network_partition(world: World, fault: faults_network.Cut) -> None:
    """The cut lasts until all are served, although no client leaves a silent gateway by itself. `status` says
    on each node what is cut."""
    holds(world, fault, group=1, stall_s=trial.SERVED_S)
    cut_off, other = fault.ways_cut[0]
    for name, alerts in fault.alerts.items():
        if isinstance(fault, faults_network.Isolate):
            assert f"Node {cut_off} is {'isolated' if name == cut_off else 'dead'}" in alerts, name
        else:
            first, two = sorted([cut_off, other])
            assert f"{first} and {two} cannot reach each other" in alerts, name


def test_a_node_that_cannot_connect_does_not_take_the_others_for_exited(world: World) -> None:
    fault = faults_network.IsolateAndReset(until_served=True)
    holds(world, fault, group=1, stall_s=trial.SERVED_S)
    cut_off = fault.ways_cut[0][0]
    assert f"Node {cut_off} is isolated" in fault.alerts[cut_off]


def test_nothing_is_acknowledged_without_a_majority(world: World) -> None:
    holds(world, faults_network.IsolateAll(1.0))


# --- disks ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", [faults.LoseDisk(), faults.LosePrimaryDisk()], ids=named)
def test_a_node_recovers_with_an_empty_disk(world: World, fault: Fault) -> None:
    fault.hold_s = 0.5
    holds(world, fault)


def test_groups_are_unavailable_if_a_disk_is_lost_while_another_node_is_down(world: World) -> None:
    fault = faults.LoseDiskAndNode()
    result = holds(world, fault, START_MS)
    begin, end = fault.alone
    begin += REPLY_DELAY_S
    answered = [at for history in read(result.transcript) for at in history.ack_times() if begin < at < end]
    assert end - begin > fault.hold_s and not answered, "something was answered without a majority"


@pytest.mark.ci
@pytest.mark.timeout(400)
def test_nothing_is_lost_if_all_processes_are_killed_at_once(world: World) -> None:
    holds(world, faults.KillAll(), START_MS)


@pytest.mark.timeout(600)
def test_all_objects_survive_killing_all_processes_after_log_truncation(world: World) -> None:
    """Compares all objects of all kinds, and sessions, stored replies, rooms, timers and pending calls."""
    truncate_logs(world)
    with contextlib.closing(Settlement(world, "everything")) as settlement:
        before = inventory(world)
        in_flight_kinds = {"cs.call", "cs.parcel", "cs.session.event"}
        assert {kind for kind, _ in before.values()} >= {*ALL_KINDS} - in_flight_kinds
        processes = [mark for node in world.nodes.values() for mark in node.processes()]
        settlement.leave_things_open()
        world.kill_all(processes)
        for name, node in world.nodes.items():
            bases = {group: durable.base for group, durable in read_log(node.folder / "log").items()}
            assert len(bases) == world.groups and min(bases.values()) > 0, f"not all cut on {name}: {bases}"
        world.up()
        changed = differences(before, inventory(world))
        assert not changed, "\n".join(changed[:20])
        settlement.check()


def truncate_logs(world: World) -> None:
    """Fill the logs with large entries until all nodes have truncated those of all groups."""
    for group, user in enumerate(names("user", "fill", world.groups)):
        with Line(world.gateways[0]) as line:
            line.ask({"msg": "login", "user": user})

            sizes = itertools.count(LARGE)  # an object that does not change makes no entry

            def is_truncated(line: Line = line, group: int = group, sizes: Iterator[int] = sizes) -> bool:
                line.ask({"msg": "mass.put", "size": next(sizes)})  # refused if the archive is far behind
                with world.nodes["n1"].admin() as admin:
                    replicas = [admin.ask("recover.look", group=group, node=node) for node in world.nodes]
                return all(row["base"] > 0 for row in replicas)

            wait_for(f"a truncated log of group {group}", is_truncated, FULL_S)
            # `status` can be older than the last entries
            wait_for(
                "an accepted change",
                lambda line=line: line.ask({"msg": "mass.put", "size": 0})["status"] == 0,
                FULL_S,
            )
    # until then a full log refuses requests, also logins
    wait_for(
        "the archive", lambda: (world.status("n1") or {"storage": {}})["storage"].get("lag_ops") == 0, FULL_S
    )


# --- PostgreSQL ----------------------------------------------------------------------------------------


def test_requests_are_answered_while_postgres_is_unresponsive(world: World) -> None:
    fault = faults_storage.PostgresSilent()
    fault.hold_s = 1.5
    holds(world, fault, NO_STALL_MS - 1000 * fault.hold_s)


def test_a_worker_can_be_replaced_without_postgres(world: World) -> None:
    holds(world, faults_storage.PostgresDownKillWorker(), group=2)


# --- gateways ------------------------------------------------------------------------------------------


def test_clients_of_a_suspended_gateway_continue_at_another(world: World) -> None:
    holds(world, faults_stops.StopGateway(3.0))


def test_the_audit_succeeds_although_a_gateway_redirects_its_clients(world: World) -> None:
    with Auditor(world, Transcript(), "sent-away") as auditor:  # at the first gateway
        before = auditor.ask("count.add")
        gateway = Mark.of(psutil.Process(world.living("gw-n1-0")))
        os.kill(gateway.pid, signal.SIGTERM)
        wait_for("the end of the gateway", lambda: not gateway.alive(), FULL_S)
        assert auditor.ask("count.get")["value"] == before["value"] == 1


def test_no_request_is_lost_when_a_crowded_gateway_is_killed(world: World) -> None:
    """`scripts/chaos --crowd 500` does the same with more clients."""
    result = crowd.run(world, CROWD, tag="crowd")
    assert not result.ineffective, result.ineffective
    assert result.verdict.good, "\n".join([result.row(), *result.verdict.reasons])


# --- alerts --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("in_order", [True, False])
def test_a_dead_node_raises_one_alert_and_a_graceful_restart_none(world: World, in_order: bool) -> None:
    raised: set[tuple[str, str]] = set()
    earlier = (world.status("n1") or {"alerts": []})["alerts"]  # of earlier faults
    before = {row["about"] for row in earlier if row["name"] not in LINGERING_ALERTS}

    def sees(state: str) -> bool:
        status = world.status("n1") or {"alerts": [], "nodes": []}
        alerts = [row for row in status["alerts"] if row["name"] not in LINGERING_ALERTS]
        raised.update((row["name"], row["about"]) for row in alerts if row["about"] not in before)
        shown = {row["name"]: row["state"] for row in status["nodes"]}
        served = all(row["state"] == "ready" and row["primary"] != "n3" for row in status.get("groups", []))
        return shown.get("n3") == state and (served or state == "alive")

    node = world.nodes["n3"]
    if in_order:
        node.run("down")
    else:
        assert node.process is not None
        node.process.kill()  # the supervisor; its children notice that, and exit
    wait_for("the other nodes", lambda: sees("stopped" if in_order else "dead"), FULL_S)
    node.kill()
    node.start()
    wait_for("the node again", lambda: sees("alive") and world.in_full(), FULL_S)
    assert raised == (set() if in_order else {("node-dead", "node:n3")})
