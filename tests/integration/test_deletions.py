"""Settings that shorten data retention: commands report how much they will delete before deleting it."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import click
import msgpack
import psycopg
import pytest
from click.testing import CliRunner, Result

from connserver.admin.host.checks.check import examine
from connserver.admin.host.deletions import deletions_at_start
from connserver.cli import group
from connserver.cli.development import dev
from connserver.cli.host import deletions, service, up
from connserver.cli.recover import describe_deletion
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster
from connserver.config.active_settings import InForce, NodeSettings, store_settings
from connserver.config.shared import shared_text
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.schema import ensure_schema
from connserver.supervisor.node_settings import write_settings
from partition.objects.store import Store
from partition.process.worker_state import WorkerState
from tests.support.cluster import new_cluster, wait_for

pytestmark = pytest.mark.integration
ADD_HISTORY = """
INSERT INTO history (oid, op, number, round, action, depth, at, user_oid, user_name, called, kind, schema)
SELECT 7, age, 0, 0, lpad('', 32, '0')::uuid, 0, now() - make_interval(days => age, hours => 1),
    0, '', '', '', 0
FROM generate_series(0, 24) AS age
"""
"""One row for each of the last 25 days."""
LAST_RUN = {"history_days": 30, "idle_s": 3_600, "session_max_age_s": 0}


class Host:
    """A stopped cluster that last ran with LAST_RUN."""

    def __init__(self, folder: Path, dsn: str) -> None:
        self.file, self.state, self.dsn = folder / "cluster.toml", folder / "state", dsn
        self.last_run = self.edit()
        self.locations = Locations(self.last_run)
        write_settings(self.locations.cluster_dir, {"n1": self.last_run})
        self.remember_file(self.last_run)

    def edit(self, **changes: int) -> ClusterConfig:
        values = LAST_RUN | changes
        self.file.write_text(
            '[cluster]\nname = "demo"\n[backup]\ncopy_to = ""\n'
            f"[storage]\ndsn = {json.dumps(self.dsn)}\nhistory_days = {values['history_days']}\n"
            f"[rooms]\nidle_s = {values['idle_s']}\n"
            f"[auth]\nsession_max_age_s = {values['session_max_age_s']}\n"
        )
        return load_cluster(self.file, flags=Overrides(state_dir=self.state))

    def remember_file(self, config: ClusterConfig) -> None:
        """The node knows this cluster.toml, and the settings of the last run are active."""
        settings = NodeSettings(InForce(2, shared_text(self.last_run)), shared_text(config))
        store_settings(self.locations.node_dir("n1"), settings)

    def run(self, *words: str) -> Result:
        flags = ["--cluster", str(self.file), "--state-dir", str(self.state)]
        return CliRunner().invoke(group, [*flags, *words])


@pytest.fixture
def host(postgres: str, tmp_path: Path) -> Host:
    ensure_schema(postgres, "demo", 1)
    now = time.time()
    objects: list[tuple[str, dict[str, Any]]] = [
        ("cs.room", {"empty_since": now - 1_000}),
        ("cs.room", {"empty_since": now - 1_000, "kind": "match"}),
        ("cs.room", {"empty_since": now}),
        ("cs.room", {"empty_since": 0.0}),
        ("cs.session", {"logged_in": now - 9_000}),
        ("cs.session", {"logged_in": now - 9_000, "bot": "rival"}),
        ("cs.session", {"logged_in": now}),
        ("player", {}),
    ]
    with psycopg.connect(postgres) as connection:
        connection.execute(ADD_HISTORY)
        for oid, (kind, fields) in enumerate(objects):
            connection.execute(
                "INSERT INTO objects VALUES (%s, %s, 1, %s)", (oid, kind, msgpack.packb(fields))
            )
    return Host(tmp_path, postgres)


def test_each_shortened_retention_reports_how_much_it_deletes(host: Host) -> None:
    for changes, expected in (
        ({"history_days": 0}, "storage.history_days from 30 to 0 deletes 25 rows of the change history"),
        ({"history_days": 20}, "deletes 5 rows"),
        ({"idle_s": 600}, "rooms.idle_s from 3600 to 600 deletes 1 empty room "),
        ({"session_max_age_s": 3_600}, "auth.session_max_age_s from 0 to 3600 ends 1 session;"),
    ):
        (line,) = examine(host.edit(**changes))
        assert expected in line
    assert examine(host.edit(history_days=28, idle_s=7_200)) == []


def test_an_unreachable_database_does_not_hide_the_deletion(host: Host, tmp_path: Path) -> None:
    host.dsn = f"host={tmp_path}"
    sentence, reason = deletions_at_start(host.edit(history_days=7))
    assert "deletes an unknown number of rows" in sentence and "cannot be reached" in reason


def test_an_outdated_file_deletes_nothing_except_with_dev(host: Host) -> None:
    outdated = host.edit(history_days=0)
    host.remember_file(outdated)
    assert deletions_at_start(outdated) == []
    assert deletions_at_start(replace(outdated, local=replace(outdated.local, open_login=True)))


@pytest.mark.parametrize("words", [("up",), ("dev",), ("service", "install")], ids=" ".join)
def test_startup_prompts_only_on_a_terminal(
    host: Host, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    start = Mock(return_value=0)
    for module, name in ((up, "run_supervisor"), (dev, "run_supervisor"), (service, "install")):
        monkeypatch.setattr(module, name, start)
    monkeypatch.setattr(service, "unit_file", lambda config, for_user: host.state / "unit")
    host.edit(history_days=0)
    assert "Not changing storage.history_days" in host.run(*words).stderr and start.call_count == 1
    monkeypatch.setattr(deletions, "is_attended", lambda: True)
    monkeypatch.setattr(click, "confirm", Mock(side_effect=click.Abort))
    assert host.run(*words).exit_code == 1 and start.call_count == 1
    assert "deletes 25 rows" in host.run(*words, "--yes").stderr and start.call_count == 2


def test_a_node_that_has_not_restarted_with_the_active_settings_keeps_the_history(host: Host) -> None:
    outdated = host.edit(history_days=0)
    worker = Mock(_config=outdated, _access=ArchiveAccess(host.dsn, "c" * 16, has_log=True), _group=0)
    loaded = Mock(era=1, view=1, archived=0, op=0, store=Store())
    archiver = WorkerState._new_archiver(worker, loaded, 0)
    try:
        with psycopg.connect(host.dsn, autocommit=True) as connection:
            connection.execute("UPDATE history SET at = now() - interval '31 days' WHERE op = 0")
            archiver.promote(1)
            archiver.add(1, [Image(7, "player", 1, b"\x80")], None)
            count = "SELECT count(*) FROM history"
            wait_for("the expiry", lambda: connection.execute(count).fetchone() != (25,))
            assert connection.execute(count).fetchone() == (24,)
    finally:
        archiver.stop()


def test_recover_counts_what_the_logs_replace(host: Host) -> None:
    assert "of group 0: 1 object and 25 rows of change history" in describe_deletion(host.last_run, [0])


def test_apply_reports_how_much_history_it_deletes_before_prompting(postgres: str) -> None:
    storage = f"[storage]\ndsn = {json.dumps(postgres)}\nhistory_days = 30\n"
    with new_cluster(nodes=1, groups=1, plugins=[], more=storage, database=False) as cluster:
        cluster.up()
        with psycopg.connect(postgres, autocommit=True) as connection:
            connection.execute(ADD_HISTORY)
            cluster.file.write_text(
                cluster.file.read_text().replace("history_days = 30", "history_days = 20")
            )
            asked = cluster.cli("apply")
            assert asked.returncode == 1
            assert 0 < asked.stderr.find("deletes 5 rows") < asked.stderr.find("Delete this data and restart")
            (announced,) = cluster.ask("apply", "--yes")["deletes"]
            assert "deletes 5 rows" in announced
            cluster.ask("user", "role", "alice", "--add", "smith")
            count = "SELECT count(*) FROM history WHERE oid = 7"
            wait_for("the announced deletion", lambda: connection.execute(count).fetchone() == (20,))
