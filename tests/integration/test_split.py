"""Splitting the only partition group of a real cluster does not disrupt players, programs or operators."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from connserver.cluster.admin_api.status import GetStatus
from connserver.cluster.admin_api.topology import ReserveSplit
from connserver.protocol.ids import format_oid, named_id
from tests.integration.players import Players, write_bank
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.http_requests import send, token

pytestmark = pytest.mark.integration
SETTINGS = """
[auth]
provider = "hmac"
secret_file = "secret"

[storage]
history_days = 7
"""
ANN, ZOE = (format_oid(named_id("user", name)) for name in ("ann", "zoe"))


def is_split(cluster: Cluster) -> bool:
    """Whether the first split has finished. PostgreSQL must not be reported as down meanwhile."""
    with cluster.admin() as admin:
        status = admin.call(GetStatus())
    assert "storage-down" not in [alert.name for alert in status.alerts]
    return len(status.groups) == 2 and not status.operations


def test_nothing_is_lost_or_duplicated_during_splits(tmp_path: Path) -> None:
    with new_cluster(groups=1, plugins=[write_bank(tmp_path)]) as cluster:
        cluster.up()
        players = Players([f"{host}:{port}" for host, port in cluster.gateways], pause_s=0.002)
        with players.playing():
            with cluster.admin() as admin:  # all that a command has done if it is interrupted at once
                admin.retrying().call(ReserveSplit(group=0, firsts=[0, 32_768]))
            wait_for("the split", lambda: is_split(cluster))
            done = cluster.cli("group", "split", "1", "--yes", "--json")
            assert done.returncode == 0, done.stderr
            assert json.loads(done.stdout)["new"] == 2
            cluster.kill_primary(2)
            players.wait_until_served()
        cluster.down()
        cluster.up()
        rows = cluster.ask("routes")["routes"]
        assert [(row["first_partition"], row["last_partition"]) for row in rows] == [
            (0, 32_767),
            (32_768, 49_151),
            (49_152, 65_535),
        ]
        players.check()


def call(cluster: Cluster, user: str, method: str, key: str, **arguments: object) -> bytes | None:
    """Call a method over HTTP; None if the gateway is not ready."""
    headers = {"Authorization": f"Bearer {token(cluster, user)}", "Idempotency-Key": key}
    status, answer = send(cluster.ports[0], "POST", f"/call/{method}", arguments, headers)
    assert status in (200, 204, 503), answer
    return None if status == 503 else answer


def coins(cluster: Cluster) -> list[list[int]]:
    return [cluster.ask("object", "get", oid)["fields"]["coins"] for oid in (ANN, ZOE)]


def plugins(cluster: Cluster) -> set[tuple[int, str]]:
    return {(row["group"], row["name"]) for row in cluster.ask("plugin", "list")["plugins"]}


def test_programs_and_admin_commands_work_after_a_split(tmp_path: Path) -> None:
    """Covers retried HTTP requests, plugins limited to some groups, the history, an undo and a backup."""
    bank, file = write_bank(tmp_path / "bank"), tmp_path / "world.backup"
    with (
        new_cluster(nodes=1, groups=1, plugins=[bank], more=SETTINGS) as cluster,
        new_cluster(nodes=1, groups=2, plugins=[bank], more=SETTINGS) as other,
    ):
        for one in (cluster, other):
            (one.folder / "secret").write_text("x" * 40)
        cluster.file.write_text(cluster.file.read_text().replace(f'"{bank}"', f'"{bank}"\ngroups = [0]'))
        cluster.up()
        wait_for("HTTP", lambda: call(cluster, "zoe", "bank.mint", "1", coin=9) is not None)
        for coin in (1, 2):
            call(cluster, "ann", "bank.mint", f"{coin}", coin=coin)
        given = call(cluster, "ann", "bank.give", "first", coin=1, to=ZOE)
        assert cluster.cli("group", "split", "0", "--yes").returncode == 0
        assert call(cluster, "ann", "bank.give", "first", coin=1, to=ZOE) == given, "the stored answer"
        call(cluster, "zoe", "bank.mint", "1", coin=9)
        call(cluster, "ann", "bank.give", "second", coin=2, to=ZOE)
        assert coins(cluster) == [[], [9, 1, 2]]
        assert plugins(cluster) == {(0, "bank"), (1, "bank")}

        changes: Any = cluster.ask("object", "history", ZOE)["changes"]
        called = [row["called"] for row in changes]
        assert called == ["login", "bank.mint", "bank.receive", "bank.receive"]
        assert cluster.ask("backup", str(file))["complete"] is False
        cluster.ask("undo", "--user", "ann", "--since", "1h", "--yes")
        assert coins(cluster) == [[], [9]]
        cluster.down()
        cluster.up()
        assert coins(cluster) == [[], [9]] and plugins(cluster) == {(0, "bank"), (1, "bank")}
        cluster.down()

        other.up("--from", str(file))
        assert coins(other) == [[], [9, 1, 2]]
        assert other.cli("group", "split", "1", "--yes").returncode == 0
        other.ask("undo", "--user", "ann", "--since", "1h", "--yes")
        assert coins(other) == [[], [9, 1, 2]], "a new world has no history"
