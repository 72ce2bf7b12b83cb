"""A cluster with a trimmed log survives the loss of its database, and its operator's repairs."""

from __future__ import annotations

import shutil
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from connserver.client import SyncClient
from connserver.errors import ClientError
from tests.failures.database import Database
from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.counting import alerts, groups, play, succeed

pytestmark = pytest.mark.slow


@contextmanager
def played_game(nodes, storage=""):
    """Yield a cluster, its database and a spare one. The log of a group from a split is never complete."""
    plugins = [Path(__file__).with_name("counter")]
    more = f"{PATIENT}wal_kept_bytes = 0\nwal_max_bytes = {16 << 20}\n[auth]\nallow_anonymous = true\n"
    with (
        new_cluster(nodes=nodes, groups=1, plugins=plugins, more=more, database=False) as cluster,
        closing(Database(cluster.folder / "old")) as old,
        closing(Database(cluster.folder / "new")) as new,
    ):
        cluster.file.write_text(f'{cluster.file.read_text()}[storage]\ndsn = "{old.dsn}"\n{storage}\n')
        assert play(cluster.up()) == {1}
        succeed(cluster, "group", "split", "0", "--yes")
        assert play(cluster) == {2}
        yield cluster, old, new


def test_a_killed_cluster_resumes_from_checkpoints_and_refills_a_new_database():
    with played_game(nodes=3) as (cluster, old, new):
        assert "its database works" in cluster.cli("storage", "move", new.dsn, "--yes").stderr
        old.kill()
        wait_for("checkpoints", lambda: all(len(group.checkpoints) == 3 for group in groups(cluster)), 20)
        wait_for("the alert", lambda: "do not delete" in alerts(cluster).get("archive-incomplete", ""))
        backup = str(cluster.folder / "game.backup")
        assert "storage move" in cluster.cli("backup", backup).stderr
        assert play(cluster) == {3}
        cluster.kill()
        assert play(cluster.up()) == {4}

        workers = {name: pid for name, pid in cluster.named().items() if name.startswith("w-")}
        succeed(cluster, "storage", "move", new.dsn, "--yes")
        old.start()
        assert workers.items() <= cluster.named().items() and play(cluster) == {5}
        wait_for("no alert", lambda: not alerts(cluster))
        wait_for("no checkpoint", lambda: not [*cluster.folder.glob("state/*/*/checkpoints/*")])
        assert "the archive has moved" in "".join(cluster.ask("check")["notes"])
        succeed(cluster, "backup", backup)
        assert cluster.down() == 0

        with new_cluster(nodes=1, groups=1, plugins=[], more="[auth]\nallow_anonymous = true\n") as restored:
            assert play(restored.up("--from", backup)) == {6}


def test_the_only_copy_in_memory_is_not_stopped_and_reaches_a_new_database():
    with played_game(nodes=1) as (cluster, old, new):
        (cluster.folder / "state/test/n1/checkpoints").touch()  # so that none can be written
        old.kill()
        refused = cluster.cli("down")
        assert refused.returncode and "--allow-harm" in refused.stderr
        assert "do not stop" in alerts(cluster)["archive-incomplete"]
        succeed(cluster, "storage", "move", new.dsn, "--yes")
        succeed(cluster, "down")
        cluster.kill()
        assert play(cluster.up()) == {3}


def test_a_signal_right_after_the_loss_leaves_checkpoints():
    with played_game(nodes=1) as (cluster, old, _):
        assert cluster.down() == 0 and not [*cluster.folder.glob("state/*/*/checkpoints/*")]
        assert play(cluster.up()) == {3}
        old.empty()
        succeed(cluster, "down", "--allow-harm")
        cluster.kill()
        old.kill()
        assert play(cluster.up()) == {4}


def test_an_idle_cluster_can_stop_without_its_database():
    with played_game(nodes=1, storage="idle_s = 5") as (cluster, old, _):
        with psycopg.connect(old.dsn, autocommit=True) as connection:
            clients = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
            wait_for("idle archivers", lambda: connection.execute(clients).fetchone() == (1,), 60)
        old.kill()
        succeed(cluster, "down")
        cluster.kill()
        assert play(cluster.up()) == {3}


def test_a_deleted_embedded_database_is_replaced():
    plugins, more = [Path(__file__).with_name("counter")], f"{PATIENT}[auth]\nallow_anonymous = true\n"
    with new_cluster(nodes=1, groups=1, plugins=plugins, more=more, database=False) as cluster:
        assert play(cluster.up()) == {1}
        succeed(cluster, "group", "split", "0", "--yes")
        storage = cluster.folder / "state/test/storage"
        shutil.rmtree(storage.rename(storage.with_name("deleted")), ignore_errors=True)
        wait_for("a new database", lambda: [*storage.glob("pg*/postmaster.pid")], 30)
        assert "was deleted or moved" in (cluster.log_dir / "storage.log").read_text()
        assert play(cluster) == {2}
        wait_for(
            "a backup", lambda: not cluster.cli("backup", str(cluster.folder / "a.backup")).returncode, 60
        )


def test_a_full_log_does_not_prevent_the_refill():
    with played_game(nodes=1) as (cluster, old, new):
        old.kill()
        with closing(SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="filler", timeout_s=10)) as filler:
            with pytest.raises((ClientError, TimeoutError)):
                for _ in range(1_000):
                    filler.call("counter.tell", text="x" * 60_000)
            wait_for("the alert", lambda: "log-full" in alerts(cluster))
        succeed(cluster, "storage", "move", new.dsn, "--yes")
        wait_for("no alert", lambda: not alerts(cluster))
        assert play(cluster) == {3}


def test_one_surviving_disk_is_enough_for_a_recovery():
    with played_game(nodes=3) as (cluster, old, _):
        old.kill()
        wait_for("checkpoints", lambda: all(len(group.checkpoints) == 3 for group in groups(cluster)), 20)
        cluster.kill()
        for node in "n2", "n3":
            shutil.rmtree(cluster.folder / "state/test" / node)
        old.start()
        old.empty()
        succeed(cluster, "up", "--detach")
        succeed(cluster, "recover", "--all", "--yes")
        assert play(cluster) == {3}
        wait_for("the refill", lambda: not alerts(cluster), 20)
