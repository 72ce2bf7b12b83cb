"""The nodes agree on the machine that runs the embedded PostgreSQL."""

from functools import partial

import pytest
from msgspec import to_builtins

from connserver.cluster.disk_usage import DatabaseUsage, HostUsage
from connserver.cluster.messages import ArchiveReplacement
from connserver.protocol.records import replace
from gossip import archive_choice
from tests.simulation.cloning import built_once
from tests.simulation.whole.archive_failover import storage_row
from tests.unit.gossip.operations_mesh import NODES, OperationsMesh, settings

SILENCE_S = 2.0


class SharedMesh(OperationsMesh):
    """`broken` machines cannot start a database, and report `progress`. `blocked` ones reach no other's."""

    def __init__(self, with_data="", *, fails_over=True):
        self.fails_over = fails_over
        self.with_data, self.broken, self.blocked, self.progress = with_data, set(), set(), ""
        self.pid = 1
        self.usage = {}
        super().__init__()
        if fails_over:
            self.until(lambda: all(self.holders.values()))
        self.pass_time(0.5)

    @property
    def holders(self):
        return {host.name: host.disk.archive.current.node for host in self.running}

    def until_holder(self, name):
        self.until(lambda: {*self.holders.values()} == {name})
        return self.hosts[name].disk.archive.current

    def start(self, *names):
        for host in self.hosts.values():
            host.disk.archive = replace(host.disk.archive, fails_over=self.fails_over, has_history=True)
        super().start(*names)

    def measure(self, holder, *, has_gap, is_awaited=False):
        """Let the holder report on its history."""
        database = DatabaseUsage(
            size_bytes=0,
            growth_bytes_per_day=0,
            history_bytes=0,
            history_limit_bytes=None,
            history_days=0,
            history_days_left=None,
            is_history_short=False,
            history_since=self.hosts[holder].disk.archive.current.since if has_gap else 0,
            is_history_awaited=is_awaited,
        )
        self.usage[holder] = {"state": "ok", "usage": to_builtins(HostUsage(database=database))}

    def _storage_state(self, host):
        return self.usage.get(host.name, {})

    def _storage_rows(self, host):
        name, wanted = host.name, host.disk.archive.current
        if not wanted.node:
            return [storage_row(name, ArchiveReplacement() if name == self.with_data else None)]
        if name == wanted.node and name in self.broken:
            return [replace(storage_row(name, None), pid=self.pid, reason=self.progress, reason_code="")]
        is_served = self.holders.get(wanted.node) == wanted.node and wanted.node not in self.broken
        is_cut = name != wanted.node and (name in self.blocked or (name, wanted.node) in self.cuts)
        return [storage_row(name, wanted if is_served and not is_cut else None)]


@built_once
def shared_mesh():
    return SharedMesh()


@pytest.fixture
def mesh(monkeypatch):
    built = shared_mesh()
    monkeypatch.setattr(archive_choice, "SILENCE_S", SILENCE_S)
    return built


def isolate(mesh, name):
    mesh.cuts = {link for other in NODES if other != name for link in ((name, other), (other, name))}


def test_the_first_holder_is_the_machine_that_has_data_or_else_the_first(mesh):
    assert mesh.until_holder("n1").generation == 1
    assert SharedMesh(with_data="n3").until_holder("n3").generation == 1
    assert mesh.status()["storage"]["node"] == "n1" and not mesh.alerts("n1")


def test_an_isolated_holder_is_replaced_and_does_not_vouch_for_its_database(mesh):
    isolate(mesh, "n1")
    mesh.until(lambda: mesh.holders == {"n1": "n1", "n2": "n2", "n3": "n2"})
    mesh.measure("n2", has_gap=True, is_awaited=True)
    mesh.until(lambda: "Start n1 with its disk before" in "".join(mesh.alerts("n3")))
    assert [mesh.status(name)["storage"]["is_current"] for name in NODES] == [False, True, True]
    mesh.cuts.clear()
    assert mesh.until_holder("n2").source is None
    mesh.until(lambda: "is being copied" in "".join(mesh.alerts("n3")))
    assert "give it up" in "".join(mesh.alerts("n3"))
    mesh.measure("n2", has_gap=False)
    mesh.until(lambda: "history" not in "".join(mesh.alerts("n3")))


def test_neither_a_minority_nor_a_firewall_moves_the_archive(mesh):
    isolate(mesh, "n2")
    mesh.pass_time(3 * SILENCE_S)
    mesh.cuts, mesh.blocked = set(), {"n2", "n3"}
    mesh.pass_time(2 * SILENCE_S)
    assert all(host.disk.archive.proposal.generation <= 1 for host in mesh.running)


def test_a_database_that_cannot_start_is_skipped_unless_it_makes_progress(mesh):
    mesh.broken = {"n1", "n2"}
    for percent in range(4):
        mesh.progress = f"{percent}%"
        mesh.pass_time(SILENCE_S / 2)
    assert mesh.holders["n2"] == "n1"
    assert mesh.until_holder("n3").generation == 3
    assert mesh.until_holder("n3").former_holders == ("n1", "n2")


def test_the_errors_of_a_crash_loop_are_no_progress(mesh):
    mesh.broken = {"n1"}
    for pid in range(2, 6):
        mesh.pid, mesh.progress = pid, f"process {pid - 1} has crashed"
        mesh.pass_time(SILENCE_S / 2)
    assert mesh.holders["n2"] == "n2"


@pytest.mark.parametrize(("code", "holder"), [("53100", "n2"), ("XX001", "n2"), ("55P03", "n1")])
def test_failing_writes_move_the_archive_only_if_its_disk_is_the_cause(mesh, code, holder):
    mesh.report = partial(mesh.report, storage_error=f"failed (SQLSTATE {code})")
    mesh.pass_time(1.75 * SILENCE_S)
    assert mesh.holders["n3"] == holder


def test_a_reboot_gets_more_time_and_an_alert(mesh):
    mesh.perform("n1", mesh.hosts["n1"].machine.stopping(mesh.now))
    mesh.kill("n1")
    mesh.until(lambda: "takes over 300 seconds after" in "".join(mesh.alerts("n3")), step_s=1.0)
    assert mesh.holders["n2"] == "n1"


def test_a_proposal_takes_effect_only_with_a_majority(mesh):
    mesh.broken = {"n1"}
    mesh.hosts["n1"].machine._archive.update = mesh.hosts["n3"].machine._archive.update = lambda *_: None
    mesh.until(lambda: mesh.hosts["n2"].disk.archive.proposal.generation == 2)
    mesh.pass_time(1)
    assert mesh.holders["n2"] == "n1"


def test_a_removal_waits_until_the_archive_is_copied(mesh, monkeypatch):
    monkeypatch.setattr(archive_choice, "SILENCE_S", 60.0)
    mesh.blocked, mesh.broken = {"n2", "n3"}, {"n2"}
    mesh.propose(settings(*NODES, removing="n1"))
    mesh.until(lambda: "open the ports" in mesh.operations().get("remove", {}).get("problem", ""))
    mesh.blocked.clear()
    assert mesh.until_holder("n2").source == (1, "n1")
    mesh.pass_time(2)
    assert "n1" in mesh.holders
    mesh.broken.clear()
    mesh.until(lambda: "n1" not in mesh.holders)


def test_time_in_a_minority_does_not_count_as_silence(mesh):
    mesh.cuts = {(one, other) for one in NODES for other in NODES}
    mesh.pass_time(3 * SILENCE_S)
    isolate(mesh, "n1")
    healed_at = mesh.now
    mesh.until(lambda: mesh.holders["n2"] == "n2")
    assert mesh.now - healed_at >= SILENCE_S


def test_a_holder_that_was_replaced_is_not_awaited(mesh, monkeypatch):
    monkeypatch.setattr(archive_choice, "SILENCE_S", 600.0)
    mesh.kill("n1")
    mesh.propose(settings("n2", "n3", "n4"))
    assert mesh.until_holder("n2").source is None


def test_after_a_failed_copy_a_removal_waits_for_the_history_and_its_loss_is_an_alert(mesh):
    mesh.measure("n2", has_gap=True, is_awaited=True)
    mesh.propose(settings(*NODES, removing="n1"))
    assert mesh.until_holder("n2").source == (1, "n1")
    mesh.until(lambda: "history has yet to arrive" in mesh.operations()["remove"]["text"])
    assert "stop n1 to give" in mesh.operations()["remove"]["text"]
    mesh.measure("n2", has_gap=True)
    mesh.until(lambda: "n1" not in mesh.holders)
    mesh.until(lambda: "can no longer be undone" in "".join(mesh.alerts("n3")))


def test_nodes_that_share_no_embedded_database_choose_no_holder():
    mesh = SharedMesh(fails_over=False)
    mesh.pass_time(1)
    assert mesh.holders == dict.fromkeys(NODES, "")
