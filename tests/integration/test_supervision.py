"""The supervisor and its fork server with processes that do nothing: starts, crashes and stops."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import replace

import psutil
import pytest

from connserver.config.active_settings import store_settings, stored_settings
from connserver.config.shared import shared_text
from connserver.supervisor.node_settings import read_settings, write_settings
from tests.support.cluster import Cluster, Mark, new_fake_cluster, wait_for

pytestmark = pytest.mark.integration

EVERYTHING = {"forkserver", "storage", "g-n1", "w-n1-0", "w-n1-1", "gw-n1-0"}


@pytest.fixture
def running(fake_cluster: Cluster) -> Iterator[Cluster]:
    fake_cluster.up()
    yield fake_cluster


def restarted(cluster: Cluster, name: str, old: int) -> int:
    return wait_for(f"a new {name}", lambda: (pid := cluster.named().get(name, old)) != old and pid)


def gone_within(marks: list[Mark], seconds: float) -> float:
    begun = time.monotonic()
    wait_for("the end of all processes", lambda: not any(mark.alive() for mark in marks), seconds)
    return time.monotonic() - begun


def test_up_lists_every_process_and_shuts_down_gracefully(running: Cluster) -> None:
    assert {row["name"] for row in running.table} == EVERYTHING | {"supervisor"}
    assert {row["state"] for row in running.table} == {"ready"}
    assert set(running.named()) == EVERYTHING
    assert running.down() == 0
    stops = {
        path.stem: path.stat().st_mtime_ns for path in running.log_dir.glob("*.log") if path.stat().st_size
    }
    assert stops["gw-n1-0"] <= stops["w-n1-0"] <= stops["g-n1"], "times of files are some milliseconds coarse"


def test_down_waits_for_exit_and_succeeds_when_nothing_runs(running: Cluster) -> None:
    below = running.below()
    assert json.loads(running.cli("down", "--json").stdout) == {"cluster": "test", "stopped": True}
    assert not any(mark.alive() for mark in below)
    assert running.process is not None
    assert running.process.wait(5) == 0
    again = running.cli("down", str(running.file))
    assert (again.returncode, again.stdout) == (0, "test is not running on this host.\n")


def test_a_second_up_is_refused_and_names_the_first(running: Cluster) -> None:
    second = running.cli("up")
    assert second.returncode == 1
    assert running.process is not None
    assert f"(pid {running.process.pid})" in second.stderr
    assert set(running.named()) == EVERYTHING


def test_a_killed_process_is_restarted_without_affecting_others(running: Cluster) -> None:
    name, before = "w-n1-1", running.named()
    os.kill(before[name], signal.SIGKILL)
    restarted(running, name, before[name])
    after = running.named()
    assert {other for other in EVERYTHING if after[other] != before[other]} == {name}


def test_a_killed_fork_server_restarts_everything(running: Cluster) -> None:
    before = running.named()
    marks = [mark for mark in running.below() if mark.pid != before["forkserver"]]
    os.kill(before["forkserver"], signal.SIGKILL)
    gone_within(marks, 2)
    wait_for("all processes", lambda: set(running.named()) == EVERYTHING)
    assert not set(before.values()) & set(running.named().values())


def test_nothing_outlives_a_killed_supervisor(fake_cluster: Cluster) -> None:
    (fake_cluster.folder / "w-n1-0.deaf").touch()
    fake_cluster.up()
    below = fake_cluster.below()
    assert len(below) == len(EVERYTHING)
    assert fake_cluster.process is not None
    fake_cluster.process.kill()
    gone_within(below, 5)


def test_nothing_outlives_supervisor_and_fork_server_killed_together(running: Cluster) -> None:
    below = running.below()
    assert running.process is not None
    os.kill(running.named()["forkserver"], signal.SIGSTOP)
    running.process.kill()
    os.kill(next(m.pid for m in below if psutil.Process(m.pid).name() == "cs:forkserver"), signal.SIGKILL)
    gone_within(below, 5)


def test_a_requested_restart_does_not_count_as_a_crash(fake_cluster: Cluster) -> None:
    (fake_cluster.folder / "w-n1-0.restarts").write_bytes(b"x" * 12)
    row = next(row for row in fake_cluster.up().table if row["name"] == "w-n1-0")
    assert (row["state"], row["restarts"], row["reason"]) == ("ready", 12, "")


def test_a_start_without_storage_fails_with_the_reason(fake_cluster: Cluster) -> None:
    (fake_cluster.folder / "storage.dies").touch()
    done = fake_cluster.cli("up", timeout_s=90)
    assert done.returncode == 1
    assert "storage crashed 5 times" in done.stderr
    assert "storage was told to die" in done.stderr


def test_a_second_interrupt_kills_processes_that_ignore_the_first(fake_cluster: Cluster) -> None:
    (fake_cluster.folder / "w-n1-0.deaf").touch()
    fake_cluster.up()
    process = fake_cluster.process
    assert process is not None
    below = fake_cluster.below()
    process.send_signal(signal.SIGINT)
    wait_for("the gateway's end", lambda: "gw-n1-0" not in fake_cluster.named())
    process.send_signal(signal.SIGINT)
    assert process.wait(5) == 0
    assert not any(mark.alive() for mark in below)


def test_a_detached_cluster_runs_until_down(fake_cluster: Cluster) -> None:
    done = fake_cluster.cli("up", "--detach", "--json")
    assert done.returncode == 0, done.stderr
    rows = {row["name"]: row for row in json.loads(done.stdout)["processes"]}
    supervisor = psutil.Process(rows["supervisor"]["pid"])
    marks = [Mark.of(process) for process in [supervisor, *supervisor.children(recursive=True)]]
    try:
        assert fake_cluster.cli("down").returncode == 0
        assert not any(mark.alive() for mark in marks)
    finally:
        if marks[0].alive():
            supervisor.kill()


def test_a_detached_start_that_fails_reports_the_reason(fake_cluster: Cluster) -> None:
    (fake_cluster.folder / "storage.dies").touch()
    done = fake_cluster.cli("up", "--detach")
    assert done.returncode == 1
    assert "storage was told to die" in done.stderr


@pytest.mark.parametrize("forking", [True, False])
def test_all_processes_restart_with_changed_settings(forking: bool) -> None:
    """Includes very long settings."""
    with new_fake_cluster(forking=forking) as created:
        folder = created.up().log_dir.parent
        old = read_settings(folder)["n1"]
        gateway = replace(
            old.gateway, policy_domains=tuple(f"{number}.example.com" for number in range(20_000))
        )
        known = stored_settings(folder / "n1")
        following = known.in_force.followed_by(shared_text(replace(old, gateway=gateway)))
        store_settings(folder / "n1", known.adopt(following))
        local = replace(old.local, replaced=(("log.level", "info"),))
        write_settings(folder, {"n1": replace(old, log=replace(old.log, level="debug"), local=local)})

        def all_have_them() -> bool:
            logs = [created.log_dir / f"{name}.log" for name in EVERYTHING - {"forkserver"}]
            return all("starts, log level debug" in log.read_text() for log in logs)

        wait_for("all processes with the new level", all_have_them)


class TestWithoutForking:
    @pytest.fixture
    def spawning(self) -> Iterator[Cluster]:
        with new_fake_cluster(forking=False) as created:
            yield created.up()

    def test_the_same_processes_run_restart_and_stop(self, spawning: Cluster) -> None:
        assert {row["name"] for row in spawning.table} == EVERYTHING - {"forkserver"} | {"supervisor"}
        assert {row["state"] for row in spawning.table} == {"ready"}
        before = {mark.pid for mark in spawning.below()}
        os.kill(next(row["pid"] for row in spawning.table if row["name"] == "w-n1-0"), signal.SIGKILL)
        wait_for("a new worker", lambda: len({mark.pid for mark in spawning.below()} - before) == 1)
        assert spawning.down() == 0

    def test_nothing_outlives_a_killed_supervisor(self, spawning: Cluster) -> None:
        below = spawning.below()
        assert spawning.process is not None
        spawning.process.kill()
        gone_within(below, 5)
