"""`cs-cluster storage free` on a small file system without a free byte."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import psutil
import pytest

from connserver.admin.host import full_disk
from connserver.client import SyncClient
from connserver.config import Locations, Overrides, load_cluster
from connserver.errors import ClusterError
from connserver.storage.history_files import MARKER, discard_history_files
from tests.integration.bad_disk import fill
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for

pytestmark = pytest.mark.integration

PLUGIN = """
from connserver import Object, Plugin
plugin = Plugin("game", "1")

@plugin.kind("player")
class Player(Object):
    data: bytes = b""
    changes: int = 0

@plugin.method("game.change")
def change(ctx, me: Player):
    me.data, me.changes = ctx.random.randbytes(200_000), me.changes + 1
    return {"changes": me.changes}
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster with 60 MB of history, after 300 changes."""
    if os.geteuid() != 0:
        pytest.skip("only root may mount a small disk")
    (tmp_path / "plugin.toml").write_text(
        'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (tmp_path / "main.py").write_text(PLUGIN)
    settings = f"{PATIENT}[storage]\nhistory_days = 14\n"
    with new_cluster(nodes=1, groups=1, plugins=[tmp_path], more=settings, database=False) as cluster:
        (state := cluster.folder / "state").mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600m,mode=711", "tmpfs", state], check=True)
        try:
            change(cluster.up(), 300)
            cluster.ask("user", "history", "ann", "--limit", "1")  # waits for the archive
            yield cluster
        finally:
            cluster.kill()
            subprocess.run(["umount", "--lazy", state], check=True)


def change(cluster: Cluster, times: int) -> int:
    with closing(SyncClient(f"127.0.0.1:{cluster.ports[0]}", user="ann", timeout_s=60)) as client:
        return [client.call("game.change") for _ in range(times)][-1]["changes"]


def check_data(cluster: Cluster) -> None:
    assert change(cluster.up(), 1) == 301
    history = cluster.ask("user", "history", "ann")
    (last,) = (row for row in history["changes"] if row["called"] == "game.change")
    assert "" < history["complete_since"] <= last["at"]


@pytest.mark.timeout(300)
def test_a_crashed_cluster_on_a_full_disk_comes_back_with_its_data(cluster: Cluster) -> None:
    assert "Nothing was deleted" in cluster.cli("storage", "free", "--yes").stdout
    wait_for("the sizes", lambda: " MB free" in cluster.cli("status").stdout)
    for mark in reversed(cluster.below()):
        with suppress(psutil.NoSuchProcess):
            psutil.Process(mark.pid).kill()
    cluster.kill()
    fill(cluster.folder / "state")
    assert "Delete the whole change history? Confirm" in cluster.cli("storage", "free").stderr
    assert shutil.disk_usage(cluster.folder / "state").free == 0
    done = cluster.cli("storage", "free", "--yes")
    assert "Start the cluster again" in done.stdout, done.stderr
    check_data(cluster)


@pytest.mark.timeout(300)
def test_the_next_start_completes_an_interrupted_deletion(cluster: Cluster) -> None:
    cluster.down()
    discard_history_files(cluster.folder / "state/test/storage")
    check_data(cluster)
    assert not (cluster.folder / "state/test/storage" / MARKER).exists()


def test_files_that_crash_recovery_fills_again_are_discarded_again(tmp_path, monkeypatch):
    calls = []
    monkeypatch.setattr(full_disk, "START_BYTES", 1 << 60)
    monkeypatch.setattr(full_disk, "discard_history_files", calls.append)
    with full_disk._discarding_history(tmp_path):
        wait_for("a second call", lambda: len(calls) > 1)


def test_a_disk_has_no_room_while_a_checkpoint_does_not_fit(tmp_path, monkeypatch):
    (file := tmp_path / "cluster.toml").write_text('[[nodes]]\nname = "n1"\ngateways = ["127.0.0.1:9000"]\n')
    config = load_cluster(file, flags=Overrides(state_dir=tmp_path))
    (obstacle := Locations(config).log_dir / "worker.log.1").touch()
    disk = shutil.disk_usage(tmp_path)._replace(total=700 << 20, free=100 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: disk)
    assert not [*full_disk.remedies(config)]

    def protect(*arguments):
        if obstacle.exists():
            raise ClusterError("nothing was stopped")

    monkeypatch.setattr(full_disk, "is_running", lambda config: True)
    monkeypatch.setattr(full_disk, "protect_last_copies", protect)
    for remedy in full_disk.remedies(config):
        remedy.delete()
    assert not obstacle.exists()
    obstacle = file
    with pytest.raises(ClusterError, match=r"checkpoint is still missing.* 104\.9 MB free"):
        next(full_disk.remedies(config))
