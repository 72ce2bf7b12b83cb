"""The answers of status, routes, route and plugin.list from complete gossip processes."""

from __future__ import annotations

import json
from typing import Any

import pytest

from connserver.cluster.messages import AlertRecord, GatewayReport, ProcessRecord, ProcessTable
from connserver.limits import REPORT_TIMEOUT_MS
from gossip.admin.status import merged_alerts, timestamp
from gossip.metrics import backup_samples
from gossip.workers.replication import LogProblem
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import WALL_MS, Mesh

PLUGIN_ROW = {
    "name": "chat",
    "version": "1",
    "digest": "d",
    "state": "attached",
    "previous": "",
    "previous_digest": "",
    "folder": "chat",
}


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """Three nodes with workers that reported, a gateway on n1 and a supervisor for all."""
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    mesh.attach_all()
    for index, name in enumerate(mesh.names):
        for group in range(mesh.groups):
            identity = b"worker:%d:%d" % (group, 10_000 * (index + 1) + group)
            mesh.report(name, identity, 20, 17, plugins=[PLUGIN_ROW], players_online=10 * index + group)
    table = [
        ProcessRecord(name, role, f"{prefix}-{name}{suffix}", 50, "ready", 1, "ipc://x", "", crashes=0)
        for name in mesh.names
        for role, prefix, suffix in (("worker", "w", "-0"), ("gossip", "g", ""))
    ]
    for name in mesh.names:
        mesh.local(name, b"supervisor:9", ProcessTable("host", table, {"state": "ok", "error": ""}))
    mesh.local("n1", b"gateway:gw-n1-0:ab", GatewayReport("gw-n1-0", 70, "127.0.0.1:9000", 12, 3.5))
    mesh.run(1.5)
    return mesh


def member(node: str, **different: object) -> dict[str, object]:
    """A replica with an empty log."""
    numbers = {"commit": 0, "head": 0, "lag": 0, "archived": 0}
    return {"node": node, "status": "normal", **numbers, "ready": True, "problem": "", **different}


def test_status_has_exactly_the_keys_that_scripts_rely_on(mesh: Mesh) -> None:
    status = mesh.result("n2", "status")
    assert list(status) == [
        "cluster",
        "nodes",
        "processes",
        "gateways",
        "groups",
        "storage",
        "alerts",
        "operations",
        "last_backup",
        "disks",
        "database",
        "backups",
        "occupancy",
    ]
    assert status["cluster"] == "demo" and status["alerts"] == []
    assert status["nodes"][0] == {"name": "n1", "state": "alive", "incarnation": 1}
    assert status["processes"][0] == {
        "node": "n1",
        "role": "gossip",
        "name": "g-n1",
        "pid": 50,
        "state": "ready",
        "restarts": 1,
        "endpoint": "ipc://x",
        "crashes": 0,
    }
    assert [row["name"] for row in status["processes"]] == [
        f"{prefix}-{name}{suffix}" for name in mesh.names for prefix, suffix in (("g", ""), ("w", "-0"))
    ]
    assert status["gateways"] == [
        {"node": "n1", "endpoint": "127.0.0.1:9000", "clients": 12, "busy_percent": None}
    ]
    assert status["groups"][1] == {
        "waits": [],
        "id": 1,
        "first_partition": 16384,
        "last_partition": 32767,
        "view": 0,
        "primary": "n2",
        "replicas": ["n2", "n3", "n1"],
        "members": [member("n2"), member("n3"), member("n1")],
        "commit": 20,
        "archived": 17,
        "moving_to": [],
        "busy_percent": None,
        "players_online": 11,
    }
    assert status["storage"] == {"state": "ok", "lag_ops": 12, "node": ""}
    json.dumps(status)


def test_all_nodes_show_the_same_status(mesh: Mesh) -> None:
    assert mesh.result("n1", "status") == mesh.result("n2", "status") == mesh.result("n3", "status")


def test_verbose_adds_and_changes_nothing(mesh: Mesh) -> None:
    plain, verbose = mesh.result("n3", "status"), mesh.result("n3", "status", verbose=True)
    assert verbose["answered_by"] == "n3"
    assert verbose["gateways"][0]["messages_per_s"] == 3.5
    assert verbose["groups"][0]["state"] == "ready"
    for key, rows in plain.items():
        if isinstance(rows, list):
            for row, more in zip(rows, verbose[key], strict=True):
                assert row.items() <= more.items()
    assert "`verbose` must be true or false" in mesh.error("n1", "status", verbose=1)


def test_the_processes_of_a_dead_node_are_reported_by_others(mesh: Mesh) -> None:
    changed = ProcessRecord("n2", "gossip", "g-n2", 0, "backoff", 2, "", "killed")
    mesh.kill("n2")
    mesh.run(2.0)
    for name in ("n1", "n3"):
        mesh.local(name, b"supervisor:9", ProcessTable("host", [changed], {"state": "ok"}))
    mesh.run(0.5)
    status = mesh.result("n1", "status")
    states = {row["name"]: (row["state"], row["pid"]) for row in status["processes"]}
    assert states["g-n2"] == ("backoff", 0)
    assert states["w-n2-0"] == ("unknown", 0), "only the dead node's record has it"
    assert {row["primary"] for row in status["groups"]} == {"n1", "n3"}, "its groups have moved"
    unknown = member("n2", status="unknown", commit=None, head=None, lag=None, archived=None, ready=False)
    assert unknown in status["groups"][0]["members"]


def test_a_silent_gossip_process_that_runs_has_not_exited(mesh: Mesh) -> None:
    """The exit reason of an earlier process does not explain why this one is silent."""
    running = ProcessRecord("n2", "gossip", "g-n2", 50, "ready", 2, "", "", "killed by SIGKILL")
    mesh.kill("n2")
    mesh.run(3.0)
    for name in ("n1", "n3"):
        mesh.local(name, b"supervisor:9", ProcessTable("host", [running], {"state": "ok"}))
    mesh.run(0.5)
    (alert,) = (text for text in mesh.alerts("n1") if "Node n2 is dead" in text)
    assert "running but unresponsive" in alert and "`kill -9 50`" in alert and "SIGKILL" not in alert
    ended = ProcessRecord("n2", "gossip", "g-n2", 0, "backoff", 2, "", "exit status 1", "exit status 1")
    for name in ("n1", "n3"):
        mesh.local(name, b"supervisor:9", ProcessTable("host", [ended], {"state": "ok"}))
    mesh.run(0.5)
    (alert,) = (text for text in mesh.alerts("n1") if "Node n2 is dead" in text)
    assert "exited and reported: exit status 1" in alert


def test_what_a_replica_has_committed_is_shown(mesh: Mesh) -> None:
    mesh.submit("n2", 1, b"a", b"b", b"c")
    mesh.run(2.5)
    status = mesh.result("n1", "status")
    numbers = {"commit": 3, "head": 3}
    assert status["groups"][1]["members"] == [member(name, **numbers) for name in ("n2", "n3", "n1")]
    assert status["groups"][0]["members"][0] == member("n1")


def test_a_group_without_a_majority_says_who_is_missing(mesh: Mesh) -> None:
    mesh.kill("n2")
    mesh.kill("n3")
    mesh.run(3.0)
    group = mesh.result("n1", "status", verbose=True)["groups"][0]
    assert group["state"] == "unavailable"
    assert "n2 is dead" in group["reason"] and "n3 is dead" in group["reason"]


def test_the_worst_storage_is_shown_with_its_reason(mesh: Mesh) -> None:
    mesh.report("n3", b"worker:2:30002", 30, 17, storage="lagging")
    mesh.run(0.3)
    assert mesh.result("n1", "status")["storage"]["state"] == "lagging"
    mesh.report("n1", b"worker:0:10000", 20, 17, storage="down", storage_error="connection refused")
    mesh.run(0.3)
    status = mesh.result("n2", "status", verbose=True)
    assert status["storage"] == {
        "state": "down",
        "lag_ops": 22,
        "error": "connection refused",
        "node": "",
        "is_current": True,
    }
    texts = [row["text"] for row in status["alerts"]]
    assert texts[0].startswith("PostgreSQL is down for groups 0. Check its server")
    assert texts[0].endswith("Details: connection refused.")
    assert status["alerts"][0]["severity"] == "critical"


def test_what_a_dead_node_said_of_the_storage_is_no_alert(mesh: Mesh) -> None:
    mesh.report("n3", b"worker:2:30002", 30, 17, storage="foreign", storage_error="it belongs to another")
    mesh.run(1.5)
    assert any("are not archived" in text for text in mesh.alerts("n1"))
    mesh.kill("n3")
    mesh.run(3.0)
    assert [text for text in mesh.alerts("n1") if "are not archived" in text] == []


def test_an_archive_that_stays_behind_is_an_alert(mesh: Mesh) -> None:
    mesh.report("n1", b"worker:0:10000", 20, 17, storage="behind", storage_error="group 2 is not archived")
    mesh.run(1.5)
    assert any(text.startswith("Group 2 is not archived. A backup of") for text in mesh.alerts("n2"))


def test_a_supervisor_can_report_that_storage_is_down(mesh: Mesh) -> None:
    mesh.local("n1", b"supervisor:9", ProcessTable("host", [], {"state": "down", "error": "no disk"}))
    mesh.run(0.3)
    assert mesh.result("n3", "status")["storage"]["state"] == "down"


def test_a_silent_gateway_is_removed(mesh: Mesh) -> None:
    mesh.run(REPORT_TIMEOUT_MS / 1000 + 1)
    assert mesh.result("n2", "status")["gateways"] == []


def test_numbers_reach_the_other_nodes_within_two_seconds(mesh: Mesh) -> None:
    mesh.report("n2", b"worker:1:20001", 21, 17)
    mesh.report("n2", b"worker:1:20001", 22, 18)
    version = mesh.hosts["n1"].machine.records.peers.records["n2"].version
    mesh.run(2.2)
    record = mesh.hosts["n1"].machine.records.peers.records["n2"]
    assert [row.commit for row in record.workers if row.group == 1] == [22]
    assert record.version - version <= 2
    assert mesh.result("n1", "status")["groups"][1]["commit"] == 22


def test_route_finds_objects_partitions_rooms_and_users(mesh: Mesh) -> None:
    route = mesh.result("n3", "route", target="5000000000000001")
    assert route == {
        "target": "5000000000000001",
        "oid": "5000000000000001",
        "partition": 20480,
        "group": 1,
        "view": 0,
        "primary": {"node": "n2", "endpoint": "ipc:///run/w-n2-1-20001"},
        "replicas": ["n2", "n3", "n1"],
        "state": "ready",
        "reason": "",
        "gateways": [{"node": "n1", "endpoint": "127.0.0.1:9000"}],
    }
    assert mesh.result("n1", "route", target="20480")["oid"] == ""
    assert len(mesh.result("n1", "route", target="room:lobby")["oid"]) == 16
    assert "is not a target" in mesh.error("n1", "route", target="lobby")
    assert "`target` must be a string" in mesh.error("n1", "route")


def test_routes_is_the_whole_table(mesh: Mesh) -> None:
    routes = mesh.result("n1", "routes")["routes"]
    assert [row["group"] for row in routes] == [0, 1, 2, 3]
    assert routes[1]["node"] == "n2" and routes[1]["endpoint"].endswith("w-n2-1-20001")


def test_plugins_are_listed_per_worker(mesh: Mesh) -> None:
    rows = mesh.result("n1", "plugin.list")["plugins"]
    assert len(rows) == 12
    assert rows[0] == {**PLUGIN_ROW, "node": "n1", "group": 0, "primary": True}
    assert sum(row["primary"] for row in rows) == 4


@pytest.mark.slow
def test_alerts_say_since_when_by_the_wall_clock() -> None:
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    mesh.kill("n3")
    mesh.run(10.0)
    alert = next(row for row in mesh.result("n1", "status")["alerts"] if row["about"] == "node:n3")
    assert alert["since"] == timestamp(WALL_MS + 2_500)


@pytest.mark.slow
def test_a_clock_that_is_set_late_sets_the_times_of_alerts_right() -> None:
    """A machine without a battery starts in 1970, until its clock is synchronised."""
    mesh = Mesh()
    mesh.hosts["n2"].clock_off_ms = -WALL_MS
    mesh.start()
    mesh.hosts["n2"].machine.disk_problems = [LogProblem("a segment is missing")]
    mesh.run(1.0)
    mesh.kill("n3")
    mesh.run(10.0)
    mesh.hosts["n2"].clock_off_ms = 0
    version = mesh.hosts["n2"].machine.admin_answers.cluster.records["n2"].version
    mesh.run(2.0)
    for name in ("n1", "n2"):
        alerts = {row["about"]: row["since"] for row in mesh.result(name, "status")["alerts"]}
        assert {"node:n2", "node:n3"} <= alerts.keys() and min(alerts.values()) >= timestamp(WALL_MS)
    mesh.run(10.0)
    assert mesh.hosts["n2"].machine.admin_answers.cluster.records["n2"].version == version + 1, "alert once"


def test_an_alert_reported_twice_is_shown_once() -> None:
    rows = [
        AlertRecord(2000, "warning", "b", "node:n2"),
        AlertRecord(5000, "critical", "a", "node:n1"),
        AlertRecord(3000, "critical", "a", "node:n1"),
    ]
    shown = merged_alerts(rows)
    assert [(row.text, row.since) for row in shown] == [
        ("a", "1970-01-01T00:00:03Z"),
        ("b", "1970-01-01T00:00:02Z"),
    ]


def test_an_impossible_time_is_shown_as_1970() -> None:
    assert timestamp(1 << 62) == timestamp(-(1 << 62)) == "1970-01-01T00:00:00Z"


def test_what_waits_for_an_operator_is_an_alert(mesh: Mesh) -> None:
    row = {"method": "toy.burn", "plugin": "toys", "version": "1.2", "incident": "n1-x", "deaths": 2}
    fails = {"method": "toy.break", "plugin": "toys", "version": "1.2", "incident": "n1-y"}
    slow = [{"method": "toy.spin", "plugin": "toys"}]
    waits: Any = {"quarantined": [row], "failing": [fails], "parked_calls": 3, "held_timers": 1, "slow": slow}
    group = next(route["group"] for route in mesh.result("n1", "routes")["routes"] if route["node"] == "n1")
    identity = b"worker:%d:%d" % (group, 10_000 + group)
    mesh.report("n1", identity, 20, 17, **waits, backlogs=["jobs", "timers"], rejected=["toy.wind"])
    mesh.run(1.5)
    alert = "\n".join(mesh.alerts("n3"))
    assert f"toy.burn of plugin toys 1.2 crashed its worker and is quarantined in group {group}" in alert
    assert "`cs-cluster logs --incident n1-x`" in alert and "`cs-cluster plugin unquarantine n1-x`" in alert
    assert (
        f"toy.break of plugin toys 1.2 is failing in group {group}. See `cs-cluster logs --incident n1-y`"
        in alert
    )
    assert "`cs-cluster parked list`" in alert and "Timers are overdue" in alert
    assert "a backlog of jobs" in alert and "Timers fire late" in alert
    assert "rejects toy.wind for many players" in alert
    assert "cannot keep up with toy.spin" in alert
    mesh.report("n1", identity, 20, 17)
    mesh.run(1.5)
    assert mesh.alerts("n3") == []


def test_a_full_worker_and_a_damaged_object_are_alerts(mesh: Mesh) -> None:
    damaged = [{"oid": "00fe800000000001", "kind": "player"}]
    for node in ("n1", "n2"):  # all replicas have the object, and it is named once
        identity = b"worker:0:%d" % (10_000 * int(node[1:]))
        mesh.report(node, identity, 20, 17, damaged=damaged, full_mb=256 if node == "n2" else 0)
    mesh.run(1.5)
    broken, full = sorted(mesh.alerts("n3"))
    assert full.startswith("The worker of group 0 on n2 has reached its memory limit of 256 MiB")
    assert "`worker_memory_mb`" in full
    assert broken.startswith("Object 00fe800000000001 of kind player in group 0 is damaged.")
    assert "`cs-cluster object delete 00fe800000000001`" in broken


def test_a_plugin_that_cannot_be_loaded_is_an_alert(mesh: Mesh) -> None:
    row = {"name": "toys", "version": "1.2", "state": "cannot be loaded: no module named squeak"}
    mesh.report("n2", b"worker:0:20000", 20, 17, plugins=[row])
    mesh.run(1.5)
    (alert,) = mesh.alerts("n1")
    assert "toys 1.2 of group 0 on n2 cannot be loaded: no module named squeak." in alert
    assert "cannot become the group's primary" in alert


def test_the_ages_of_backups_are_the_best_of_all_machines(mesh: Mesh) -> None:
    start = WALL_MS / 1000

    def report(node: str, local_s: int, offsite_s: int, role: str = "backup") -> None:
        job = ProcessRecord(node, role, role, 50, "ready", 0, "", "")
        progress = {"local_until": start - local_s, "offsite_until": start - offsite_s, "has_remote": True}
        if node == "n2":
            progress["expiry_problem"] = "locked"
        mesh.local(node, b"supervisor:9", ProcessTable(node, [job], {"usage": {"backup": progress}}))

    assert mesh.result("n3", "status")["backups"] is None
    report("n1", 100, 900)
    report("n2", 200, 300)
    report("n3", 50, 900, role="storage")  # its backups have been turned off
    mesh.run(1.5)
    ages = mesh.result("n3", "status")["backups"]
    assert ages["offsite_age_s"] - ages["local_age_s"] == pytest.approx(200)
    assert ages["expiry_problem"] == "locked"
    samples = backup_samples(mesh.hosts["n3"].machine.admin_answers.cluster, start)
    assert [sample[1:] for sample in samples] == [(("local",), 100), (("offsite",), 300)]
