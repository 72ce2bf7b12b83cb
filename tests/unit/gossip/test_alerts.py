"""Alerts in virtual time: how long a cause must last, and what is no alert."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec import to_builtins

from connserver.cluster.backup_progress import BackupProgress
from connserver.cluster.disk_usage import DatabaseUsage, DiskUsage, HostUsage
from connserver.cluster.messages import OperationRecord, ProcessRecord, ProcessTable
from connserver.runtime.memory_needs import OUT_OF_MEMORY
from connserver.supervisor import shortages
from gossip.alerts.detection import BEHIND_ENTRIES
from gossip.alerts.registry import AFTER_S, EXPECTED_S, ActiveAlerts, Alert
from gossip.metrics import cluster_samples
from gossip.workers.replication import LogProblem
from tests.simulation.cloning import built_once
from tests.unit.gossip.mesh import Mesh, serving
from tests.unit.gossip.operations_mesh import idle_mesh, settings


@pytest.fixture
@built_once
def mesh() -> Mesh:
    """A cluster whose workers are ready."""
    made = Mesh()
    made.start()
    made.run(1.0)
    made.attach_all()
    made.run(1.5)
    return made


def names(mesh: Mesh, name: str = "n1") -> list[tuple[str, str]]:
    return [(row["name"], row["about"]) for row in mesh.result(name, "status")["alerts"]]


@pytest.mark.slow
def test_a_graceful_restart_is_no_alert_and_a_forgotten_node_is_one(mesh: Mesh) -> None:
    mesh.perform("n3", mesh.hosts["n3"].machine.stopping(mesh.now))
    mesh.kill("n3")
    mesh.run(20.0)
    assert names(mesh) == []
    mesh.now += AFTER_S["node-stopped"]
    mesh.run(1.5)
    assert names(mesh) == [("node-stopped", "node:n3")]


@pytest.mark.slow
def test_a_dead_node_is_the_only_alert(mesh: Mesh) -> None:
    mesh.kill("n3")
    mesh.run(20.0)
    assert names(mesh, "n1") == names(mesh, "n2") == [("node-dead", "node:n3")]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("wrong", ["n1", "n3"])
def test_the_node_whose_clock_is_wrong_is_named_by_all(wrong: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(AFTER_S, "clock-off", 4.0)
    mesh = serving(groups=1)
    mesh.hosts[wrong].clock_off_ms = 1_500
    mesh.run(AFTER_S["clock-off"] + 3)
    assert names(mesh) == []
    mesh.hosts[wrong].clock_off_ms = -3_000
    mesh.run(AFTER_S["clock-off"] - 1)
    assert names(mesh) == [], "a process can be blocked for a while"
    mesh.run(4.0)
    assert [names(mesh, name) for name in mesh.names] == [[("clock-off", f"node:{wrong}")]] * 3
    mesh.hosts[wrong].clock_off_ms = 0
    mesh.run(2.5)
    assert names(mesh) == []


@pytest.mark.slow
def test_a_shortage_of_a_host_is_one_alert_for_all_its_nodes(mesh: Mesh) -> None:
    rows = [ProcessRecord("n2", "supervisor", "supervisor", 1, "ready", 0, "", "")]
    for _ in range(20):
        for name in ("n2", "n3"):
            table = ProcessTable("host", rows, {"state": "ok"}, low_disk="No room.", low_memory="No memory.")
            mesh.local(name, b"supervisor:1", table)
        mesh.run(2.0)
    assert names(mesh) == [("disk-low", "node:n2"), ("memory-low", "node:n2")]


def test_an_update_of_the_system_asks_for_an_upgrade_of_its_host(mesh: Mesh) -> None:
    rows = [ProcessRecord("n2", "supervisor", "supervisor", 1, "ready", 0, "", "")]
    for library, expected in (("libc.so.6", [("libraries-outdated", "node:n2")]), ("", [])):
        for _ in range(10):
            mesh.local("n2", b"supervisor:1", ProcessTable("host", rows, {}, replaced_library=library))
            mesh.run(2.0)
        assert names(mesh) == expected


def test_a_hosts_forecast_reaches_status_alerts_and_metrics(mesh: Mesh) -> None:
    sizes = {"size_bytes": 9, "growth_bytes_per_day": 2}
    disk = DiskUsage(
        node="n2", path="/data", free_bytes=4, used_bytes={"wal": 1}, days_left=2.0, is_filling=True, **sizes
    )
    database = DatabaseUsage(
        history_bytes=3,
        history_limit_bytes=3,
        history_days=1.0,
        history_days_left=0.0,
        is_history_short=True,
        history_reader="process 7 (pg_dump)",
        **sizes,
    )
    storage = {"state": "ok", "usage": to_builtins(HostUsage([disk], database))}
    for name in ("n2", "n3"):
        mesh.local(name, b"supervisor:1", ProcessTable("host", [], storage))
    mesh.run(2.0)
    assert sorted(names(mesh)) == [("disk-filling", "node:n2"), ("history-short", "storage")]
    status = mesh.result("n1", "status")
    assert (status["disks"], status["database"]) == (storage["usage"]["disks"], storage["usage"]["database"])
    assert "process 7 (pg_dump)" in " ".join(mesh.alerts("n1"))
    samples = cluster_samples(mesh.hosts["n2"].machine.admin_answers.cluster, [], [])
    assert ("connserver_disk_left_seconds", ("/data",), 172_800) in samples


@pytest.mark.slow
def test_a_replaced_server_is_an_alert_that_names_both_games(mesh: Mesh) -> None:
    job = ProcessRecord("n2", "backup", "backup", 1, "ready", 0, "", "")

    def report(replaced_by: str) -> None:
        usage = HostUsage(backup=BackupProgress(cluster_id="0123abcd", replaced_by=replaced_by))
        storage = {"state": "ok", "usage": to_builtins(usage)}
        mesh.local("n2", b"supervisor:1", ProcessTable("host", [job], storage))
        mesh.run(2.0)

    report("4567cdef")
    assert names(mesh) == [("server-replaced", "cluster")]
    (text,) = mesh.alerts("n1")
    assert "(cluster ID 4567cdef) has replaced" in text and "--cluster-id 0123abcd" in text
    report("")
    assert names(mesh) == []


def test_a_worker_that_lacks_memory_stays_an_alert_while_it_is_retried(mesh: Mesh) -> None:
    for code, expected in ((OUT_OF_MEMORY, [("process-down", "process:w-n2-0")]), ("", [])):
        row = ProcessRecord("n2", "worker", "w-n2-0", 0, "starting", 1, "", "too large", "", code)
        mesh.local("n2", b"supervisor:1", ProcessTable("host", [row], {"state": "ok"}))
        mesh.run(1.5)
        assert names(mesh) == expected


def test_a_full_disk_is_one_alert_in_the_place_of_the_warning() -> None:
    mesh = serving(groups=1)
    rows = [ProcessRecord("n2", "supervisor", "supervisor", 1, "ready", 0, "", "")]
    for problems, expected in (
        ([LogProblem("no room", is_disk_full=True)], ["node-log"]),
        ([LogProblem("a segment is missing")], ["disk-low", "node-log"]),
        ([LogProblem("slow", is_disk_slow=True)], ["disk-low", "disk-slow"]),
        ([], ["disk-low"]),
    ):
        mesh.hosts["n2"].machine.disk_problems = problems
        mesh.local("n2", b"supervisor:1", ProcessTable("host", rows, {"state": "ok"}, low_disk="No room."))
        mesh.run(2.0)
        assert sorted(names(mesh)) == [(name, "node:n2") for name in expected]


@pytest.mark.slow
def test_a_node_that_does_not_keep_up_is_an_alert(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(AFTER_S, "copies-behind", 1.0)
    with monkeypatch.context() as lost:
        lost.setattr(mesh.hosts["n3"].log, "receive_peer", lambda bundle, now: None)
        for count, expected in ((BEHIND_ENTRIES, False), (1, True)):
            mesh.submit("n1", 0, *[b"entry"] * count)
            mesh.run(4.0)
            assert (("copies-behind", "node:n3") in names(mesh)) == expected
    mesh.run(5.0)
    assert names(mesh) == []


def test_an_alerts_delay_survives_a_change_of_its_text() -> None:
    book = ActiveAlerts()
    assert book.update([Alert("group-starting", "group:0", "It waits for n2.")], 0.0) == ([], [])
    later = Alert("group-starting", "group:0", "It waits for n3.")
    assert book.update([later], 9.0) == ([], []) and book.is_waiting
    assert book.update([later], 10.0) == ([later], []) and not book.is_waiting
    assert book.update([], 11.0) == ([], [later])


def test_an_archive_that_is_being_moved_raises_its_alert_only_after_a_while() -> None:
    book, moving = ActiveAlerts(), [OperationRecord("relocate", "archive", 1, 2, "copying")]
    down, dead = Alert("storage-down", "storage", ""), Alert("node-dead", "node:n2", "")
    assert book.update([down, dead], 0.0, moving) == ([dead], [])
    assert book.update([down, dead], EXPECTED_S, moving) == ([down], [])


def test_a_node_that_is_being_added_counts_as_dead_only_after_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mesh = idle_mesh()
    mesh.propose(settings("n1", "n2", "n3", "n4"))
    mesh.until(lambda: mesh.operations().keys() == {"add"} and mesh.states("n1").get("n4") == "dead")
    assert ("node-dead", "node:n4") not in names(mesh)
    monkeypatch.setattr("gossip.alerts.registry.EXPECTED_S", 1.0)
    mesh.until(lambda: ("node-dead", "node:n4") in names(mesh))


def test_low_disk_space_is_detected_before_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = shortages.shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shortages.shutil, "disk_usage", lambda folder: usage._replace(total=1000, free=99))
    assert shortages.low_disk([tmp_path], 99) == ""
    assert f"The disk of {tmp_path} is nearly full" in shortages.low_disk(
        [tmp_path, tmp_path / "no"], 1 << 30
    )


def test_low_memory_is_detected_before_the_oom_killer_acts(tmp_path: Path) -> None:
    assert shortages.low_memory(tmp_path) == ""
    for name, text in {"max": "1000", "current": "990", "stat": "anon 400\ninactive_file 100"}.items():
        (tmp_path / f"memory.{name}").write_text(text)
    assert shortages.low_memory(tmp_path) == ""
    (tmp_path / "memory.stat").write_text("inactive_file 50")
    assert "the container is free" in shortages.low_memory(tmp_path)
    (tmp_path / "memory.max").write_text("max")
    assert shortages.low_memory(tmp_path) == ""


def test_sql_views_that_no_process_refreshes_are_stale(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(AFTER_S, "sql-stale", 0.0)

    def report(*states: str) -> list[tuple[str, str]]:
        for name, state in zip(mesh.names, states, strict=False):
            row = ProcessRecord(name, "sql", "sql", 7, "ready", 0, state, "")
            mesh.local(name, b"supervisor:1", ProcessTable(name, [row], {}))
        mesh.run(0.6)
        return names(mesh)

    assert report("standby", "standby") == [("sql-stale", "sql")]
    assert report("standby", "not updating: the disk is full") and "the disk is full" in mesh.alerts("n1")[0]
    assert report("not updating: no route", "schema world") == []


def test_groups_that_do_not_start_are_one_critical_alert_before_all_others(monkeypatch) -> None:
    monkeypatch.setitem(AFTER_S, "game-down", 4.0)
    mesh = Mesh()
    mesh.start()
    mesh.run(1.0)
    assert names(mesh) == []
    mesh.kill("n3")
    mesh.run(5.0)
    assert names(mesh) == [("game-down", "cluster"), ("node-dead", "node:n3")]
    assert mesh.result("n1", "status")["alerts"][0]["severity"] == "critical"
    assert mesh.alerts("n1")[0].startswith("The game is down")
