"""With a shared embedded database, a log is trimmed only up to its node's checkpoint."""

import pytest

from connserver.cluster.messages import Archived
from gossip.admin import replica_commands
from gossip.alerts.registry import AFTER_S
from gossip.consensus.replica_state import ReplicaTiming
from tests.unit.gossip.mesh import serving

TIMING = ReplicaTiming(tail_entries=4, keeps_checkpoints=True, checkpoint_bytes=100, log_bytes=8_000)


@pytest.fixture
def mesh():
    """Group 1 has 20 archived entries of ten bytes."""
    mesh = serving(TIMING)
    write_and_archive(mesh, 10)
    return mesh


def write_and_archive(mesh, size):
    primary = mesh.submit("n2", 1, *[b"x" * size] * 20)
    mesh.run(0.05)
    mesh.local("n2", primary.identity, Archived(1, log(mesh, "n2").head))
    mesh.run(0.2)


def log(mesh, node="n3"):
    return mesh.hosts[node].log.host.replicas[1].log


def report(mesh, **fields):
    mesh.report("n3", mesh.worker("n3", 1).identity, 20, 20, **fields)


@pytest.mark.parametrize(("era", "op", "base"), [(1, 7, 7), (1, 20, 16), (2, 7, 0)])
def test_each_log_follows_its_own_checkpoint(mesh, era, op, base):
    report(mesh, checkpoint_era=era, checkpoint_op=op)
    assert (log(mesh).base, log(mesh, "n2").base) == (base, 0)


@pytest.mark.parametrize(
    ("size", "state_bytes", "is_long"), [(10, 400, True), (10, 401, False), (100, 1 << 30, True)]
)
def test_a_log_is_long_when_it_outgrows_the_state_or_its_share(mesh, size, state_bytes, is_long):
    write_and_archive(mesh, size)
    report(mesh, state_bytes=state_bytes)
    mesh.run(0.8)
    assert mesh.role("n3", mesh.worker("n3", 1).identity).is_log_long == is_long


def test_a_node_that_cannot_write_checkpoints_trims_anyway_and_says_so(mesh, monkeypatch):
    monkeypatch.setitem(AFTER_S, "checkpoint-failed", 0.0)
    report(mesh, checkpoint_error="Permission denied")
    mesh.run(0.5)
    assert log(mesh).base == 16
    (alert,) = mesh.alerts("n1")
    assert alert.startswith("n3 cannot write checkpoints") and "Permission denied" in alert


def test_a_log_without_a_worker_waits_until_it_is_half_full(mesh):
    mesh.crash_worker("n3", mesh.worker("n3", 1).pid)
    write_and_archive(mesh, 100)
    assert log(mesh).base == 0
    write_and_archive(mesh, 100)
    assert log(mesh).base > 0 and log(mesh, "n1").base == 0


def test_workers_need_checkpoints_for_a_while_after_a_command_finds_the_archive_lacking(mesh, monkeypatch):
    def needs_checkpoint():
        return mesh.role("n3", mesh.worker("n3", 1).identity).needs_checkpoint

    monkeypatch.setattr(replica_commands, "DOUBT_S", 3.0)
    report(mesh, checkpoint_era=1, checkpoint_op=20)
    assert mesh.archive.op < log(mesh).base
    assert not needs_checkpoint()

    mesh.result("n3", "recover.look", group=1, node="n3")
    mesh.run(2.0)  # the node acts on it within a second, and then tells its workers
    assert needs_checkpoint()

    mesh.run(3.0)
    assert not needs_checkpoint()
