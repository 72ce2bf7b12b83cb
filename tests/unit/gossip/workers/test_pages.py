"""The pages are in memory while a supervisor runs, and leases stay safe if that folder changes."""

import os
import shutil
from math import inf
from unittest.mock import Mock

import pytest

from connserver import system
from connserver.cluster.activity_page import ActivityReader, ActivityWriter, activity_page_path
from connserver.config import Locations
from connserver.config.memory_folder import RECORD, memory_folder, provide_memory_folder
from gossip.consensus.leases import LEASE_S
from gossip.workers.pages import WorkerPages


@pytest.fixture
def locations(tmp_path, monkeypatch):
    (tmp_path / "shm").mkdir()
    monkeypatch.setattr(system, "SHARED_MEMORY", tmp_path / "shm")
    config = Mock(local=Mock(state_dir=tmp_path))
    config.cluster.name = "demo"
    return Locations(config)


def worker_in(folder):
    return ActivityWriter(activity_page_path(folder, 0))


def test_the_folder_exists_only_while_the_supervisor_runs(locations):
    with provide_memory_folder(locations.cluster_dir):
        assert locations.pages_dir("n1").is_relative_to(system.SHARED_MEMORY)
    assert not list(system.SHARED_MEMORY.iterdir())
    assert locations.pages_dir("n1") == locations.node_dir("n1") and locations.log_spool("g-n1") is None


def test_a_record_cannot_name_another_folder(locations, tmp_path):
    (tmp_path / "connserver-game").mkdir()
    (locations.cluster_dir / RECORD).write_text(str(tmp_path / "connserver-game"))
    with provide_memory_folder(locations.cluster_dir):
        assert locations.pages_dir("n1").is_relative_to(system.SHARED_MEMORY)
    assert (tmp_path / "connserver-game").is_dir()


@pytest.mark.parametrize("had_memory", [False, True], ids=["0.8.0", "0.9.0"])
def test_the_leases_of_a_killed_supervisors_workers_are_revoked(locations, had_memory):
    killed = provide_memory_folder(locations.cluster_dir)
    if had_memory:
        killed.__enter__()
    worker = worker_in(locations.pages_dir("n1"))
    ActivityReader(activity_page_path(locations.pages_dir("n1"), 0)).set_lease(7, inf)
    assert worker.has_lease(7)
    with provide_memory_folder(locations.cluster_dir):
        WorkerPages(locations, "n1").revoke_leases()
    assert not worker.has_lease(7)


def test_after_a_logout_new_workers_are_followed_and_old_leases_expire(locations, monkeypatch):
    monkeypatch.setattr("gossip.workers.pages.time.sleep", sleep := Mock())
    with provide_memory_folder(locations.cluster_dir):
        pages = WorkerPages(locations, "n1")
        pages.revoke_leases()
        assert pages.of(0).progress == 0 and not sleep.called
        shutil.rmtree(memory_folder(locations.cluster_dir))
        worker_in(locations.pages_dir("n1")).step()
        assert pages.of(0, os.getpid()).progress == 1
        WorkerPages(locations, "n1").revoke_leases()
    assert sleep.call_args.args[0] >= LEASE_S
