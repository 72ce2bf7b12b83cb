"""A whole cluster with its PostgreSQL: starts, stops, and restarts after processes are killed."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.voices import Voice

pytestmark = pytest.mark.integration

STATUS_KEYS = {
    "nodes": {"name", "state", "incarnation"},
    "processes": {"node", "role", "name", "pid", "state", "restarts", "crashes", "endpoint"},
    "gateways": {"node", "endpoint", "clients", "busy_percent"},
    "groups": {
        "id",
        "first_partition",
        "last_partition",
        "view",
        "primary",
        "replicas",
        "commit",
        "archived",
        "members",
        "moving_to",
        "busy_percent",
        "waits",
        "players_online",
    },
}


@pytest.fixture
def single() -> Iterator[Cluster]:
    with new_cluster(nodes=1, groups=1) as created:
        yield created


def count(cluster: Cluster) -> dict[str, int]:
    rows = cluster.status()["processes"]
    return {
        role: sum(row["role"] == role for row in rows) for role in ("gossip", "worker", "gateway", "storage")
    }


def test_three_nodes_start_with_four_groups(cluster: Cluster) -> None:
    assert {row["state"] for row in cluster.table} == {"ready"}
    wait_for("status of all processes", lambda: sum(count(cluster).values()) == 19)
    assert count(cluster) == {"gossip": 3, "worker": 12, "gateway": 3, "storage": 1}


def test_status_has_exactly_the_documented_keys(cluster: Cluster) -> None:
    wait_for("a report of every gateway", lambda: len(cluster.status()["gateways"]) == 3)
    status = cluster.ask("status")
    assert set(status) == {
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
    }
    assert set(status["storage"]) == {"state", "lag_ops", "node"}
    for part, keys in STATUS_KEYS.items():
        assert status[part]
        assert all(set(row) == keys for row in status[part]), part
    assert [group["id"] for group in status["groups"]] == [0, 1, 2, 3]
    assert [node["state"] for node in status["nodes"]] == ["alive"] * 3


def test_a_client_is_served_by_every_gateway(cluster: Cluster) -> None:
    for host, port in cluster.gateways:
        done = cluster.cli("send", '{"msg":"ping","id":7}', "--gateway", f"{host}:{port}")
        assert json.loads(done.stdout) == {"msg": "ping", "id": 7, "status": 0}
    wait_for("a call to succeed", cluster.serves)


@pytest.mark.parametrize("name", ["w-n2-1", "storage"])
def test_a_killed_process_is_restarted_and_the_cluster_serves(cluster: Cluster, name: str) -> None:
    old = cluster.named()[name]
    os.kill(old, signal.SIGKILL)
    wait_for(f"a new {name}", lambda: cluster.named().get(name, old) != old)
    wait_for(
        "its state in status",
        lambda: any(
            (row["state"], row["restarts"] > 0) == ("ready", True)
            for row in cluster.status()["processes"]
            if row["name"] == name
        ),
        20,
    )
    wait_for("a call to succeed", cluster.serves, 20)


def test_a_killed_postgres_raises_an_alert_and_is_restarted(cluster: Cluster) -> None:
    keeper = psutil.Process(cluster.named()["storage"])
    (server,) = (child for child in keeper.children() if "postgres" in child.name())
    keeper.suspend()  # so that the alert is seen before the restart

    def is_shown() -> bool:
        assert cluster.serves(), "calls need no PostgreSQL"
        return "storage-down" in {row["name"] for row in cluster.status()["alerts"]}

    try:
        server.kill()
        wait_for("an alert", is_shown, 20)
    finally:
        keeper.resume()
    wait_for("a new storage process", lambda: cluster.named().get("storage", keeper.pid) != keeper.pid)
    wait_for("storage to be ok", lambda: cluster.status()["storage"]["state"] == "ok", 20)


def test_everything_restarts_after_the_fork_server_dies(cluster: Cluster) -> None:
    """Workers start before PostgreSQL is back, with its last DSN. A change of cluster.toml meanwhile has no
    effect until the next `up`."""
    cluster.file.write_text(cluster.file.read_text() + "\n[limits]\nfields = 65\n")
    old = cluster.named()["forkserver"]
    os.kill(old, signal.SIGKILL)
    wait_for("a new fork server", lambda: cluster.named().get("forkserver", old) != old)
    wait_for("a call to succeed", cluster.serves, 30)
    wait_for("storage to be ok", lambda: cluster.status()["storage"]["state"] == "ok", 20)


def database_files(cluster: Cluster) -> dict[Path, int]:
    """A file that only initdb writes, with its time."""
    paths = (cluster.folder / "state").glob("**/PG_VERSION")
    return {path: path.stat().st_mtime_ns for path in paths}


def test_a_restarted_cluster_keeps_its_state_and_database(single: Cluster) -> None:
    single.up()
    wait_for("a call to succeed", single.serves)
    with Voice(single.gateways[0]) as voice:
        token = voice.good("login", user="keeper")["resume"]
        voice.good("world.go", zone="cave")
        voice.good("room.join", room="hall")
        sent = voice.good("room.send", room="hall", text="kept", id=7)
    files_before = database_files(single)
    assert single.down() == 0
    single.up()
    assert files_before and database_files(single) == files_before, "initdb takes most of a first start"
    assert single.status()["nodes"][0]["incarnation"] == 2
    wait_for("a call to succeed", single.serves)
    with Voice(single.gateways[0]) as voice:
        voice.good("session.resume", resume=token, rooms=[{"room": "hall", "seq": 0}])
        assert voice.event("room.message")["text"] == "kept"
        assert voice.good("room.send", room="hall", text="kept", id=7) == sent, "it does not run again"
        assert voice.good("world.look")["zone"] == "cave"
    assert single.down() == 0


def test_a_cluster_stops_if_its_state_folder_is_deleted(single: Cluster) -> None:
    """Otherwise commands could not find it to stop it."""
    single.up()
    below = single.below()
    assert single.process is not None

    def remove() -> bool:  # a process can still write into the folder while it is being deleted
        return subprocess.run(["rm", "-rf", single.folder / "state"]).returncode == 0

    wait_for("the state directory to be gone", remove)
    assert single.process.wait(100) == 1
    assert "was deleted while the cluster ran" in single.errors()
    assert not any(mark.alive() for mark in below)
    single.up()
    wait_for("a call to succeed", single.serves)
    assert single.down() == 0


def test_ports_in_use_are_reported_before_anything_starts(
    single: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as taken, socket.create_server(("127.0.0.1", 0)) as also_taken:
        taken.bind(single.gateways[0])
        taken.listen()
        metrics = f"127.0.0.1:{also_taken.getsockname()[1]}"
        monkeypatch.setitem(single.environment, "CS_METRICS_LISTEN", metrics)
        for detached in ([], ["--detach"]):
            done = single.cli("up", str(single.file), *detached)
            assert done.returncode == 1
            assert f"127.0.0.1:{single.ports[0]}: another program uses it" in done.stderr
            assert f"the metrics exporter cannot listen on {metrics}" in done.stderr
            assert "`gateways` and `[metrics] listen`" in done.stderr and str(single.file) in done.stderr


def test_a_cluster_without_its_postgres_shows_what_it_waits_for(single: Cluster) -> None:
    (single.folder / "dsn").write_text("postgresql://nobody:secret-word@127.0.0.1:1/none")
    (single.folder / "dsn").chmod(0o600)
    (single.folder / "local.toml").write_text('[secrets]\ndsn_file = "dsn"\n')
    process = single.start()
    assert process.stdout is not None
    lines = [process.stdout.readline() for _ in range(3)]
    assert all(lines), single.errors()
    waiting = next(line for line in lines if line.startswith("storage: "))
    assert "127.0.0.1 port 1" in waiting
    assert single.named().keys() >= {"g-n1", "storage"}
    wait_for(
        "a waiting worker",
        lambda: any("worker.waiting" in log.read_text() for log in single.log_dir.glob("w-*.log")),
    )
    assert single.down() == 0
    written = [path.read_text() for path in single.log_dir.glob("*.log")] + lines
    assert not any("secret-word" in text for text in written)
