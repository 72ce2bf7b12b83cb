"""No command and no rolling restart ends the last complete copy of a group."""

from __future__ import annotations

import dataclasses
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from connserver.admin.host import archive_move, archive_refill
from connserver.admin.host.last_copy import protect_last_copies
from connserver.admin.recovery.sources import Archive, LogState, choose_source
from connserver.cluster.admin_api.recovery import ArchiveFailed, GroupArchive, Pending, ReplicaLog
from connserver.cluster.messages import ArchiveReplacement, RestartNode, WorkerRecord
from connserver.config import ClusterConfig, LocalConfig
from connserver.errors import ClusterError
from connserver.storage.replacement import external_dsn, replacement_file, store_replacement
from gossip.admin.last_copies import last_copy_alerts, unarchived_groups
from gossip.effects import SendLocal
from gossip.routing.table import table
from gossip.settings.change import SettingsChange
from gossip.settings.rollout import RestartPhase, Rollout
from gossip.settings.tracker import StartupSettings
from tests.support.admin import FakeAdmin, VirtualClock
from tests.support.cluster_state import cluster_state, group_archive, row
from tests.support.status import NODES, cluster_status, group_status, replica_status

DOWN = ArchiveFailed("no reply")
WITHOUT_N3 = [replica_status("n1"), replica_status("n2"), replica_status("n3", ready=False, head=None)]


class Cluster(FakeAdmin):
    def __init__(self, archive, saved_at=None, **fields):
        super().__init__()
        self.clock, self.archive, self.saved_at = VirtualClock(), archive, saved_at
        self.group = group_status(0, **{"is_trimmed": True, "loaded": ["n1", "n2"], **fields})

    def answer(self, command, arguments):
        if command != "status":
            return ReplicaLog(arguments["node"], 1, 0, 0, "normal", 9, 7, 5, "", self.archive)
        is_saved = self.saved_at is not None and self.clock.now >= self.saved_at
        return cluster_status(groups=[replace(self.group, checkpoints=["n2"] if is_saved else [])])


@pytest.mark.parametrize(
    "archive",
    [
        DOWN,
        Pending(),
        group_archive(era=1, view=0, op=4),
        group_archive(era=1, view=0, op=9, is_foreign=True),
    ],
)
def test_a_stop_needs_a_majority_or_a_copy_on_disk(archive):
    protect_last_copies(Cluster(archive), [["n1"], ["n2"], ["n3"]])
    protect_last_copies(Cluster(archive, is_trimmed=False), [NODES])
    protect_last_copies(Cluster(archive, members=WITHOUT_N3), [["n4"]])
    for cluster, stop in (Cluster(archive), NODES), (Cluster(archive, members=WITHOUT_N3), ["n1"]):
        with pytest.raises(ClusterError, match=r"nothing was stopped.*group 0.*storage move.*--allow-harm"):
            protect_last_copies(cluster, [stop])


def test_a_stop_waits_for_a_checkpoint_and_otherwise_for_nothing():
    cluster, lines = Cluster(DOWN, saved_at=10), []
    protect_last_copies(cluster, [NODES], lines.append)
    assert 10 <= cluster.clock.now < 11 and len(lines) == 1
    for cluster in Cluster(group_archive(era=1, view=0, op=5)), Cluster(DOWN, loaded=[], members=[]):
        protect_last_copies(cluster, [NODES])
        assert cluster.clock.now == 0


def two_survivors(base=5, **report):
    cluster = cluster_state({name: replace(row(), base=base) for name in ("n1", "n2")}, {"n3": "dead"})
    backup = WorkerRecord(0, 7, "tcp://a:1", 0, "ready", 10, 7, "standby", "", [])
    workers = {"n1": replace(backup, state="serving", grant=1, **{"storage": "ok", **report}), "n2": backup}
    records = {name: replace(record, workers=[workers[name]]) for name, record in cluster.records.items()}
    return dataclasses.replace(cluster, records=records)


@pytest.mark.parametrize(
    ("report", "restarts", "advice"),
    [
        ({}, True, ()),
        ({"storage": "down", "base": 0}, True, ()),
        ({"storage": "down"}, False, ("do not stop", "storage move")),
        ({"storage": "foreign"}, False, ("do not stop", "storage move")),
        ({"is_refilling": True}, False, ("do not stop", "Wait until")),
        ({"storage": "down", "has_checkpoint": True}, True, ("do not delete", "storage move")),
    ],
)
def test_the_removal_of_a_dead_node_restarts_no_last_copy(report, restarts, advice):
    cluster, rollout = two_survivors(**report), Rollout("n1", ())
    rollout.update(cluster, table(cluster), "new", ["n1", "n2"], is_outdated=True, task=None, now=0)
    assert (rollout.phase is RestartPhase.REQUESTED) == restarts, rollout.reason
    texts = [alert.text for alert in last_copy_alerts(cluster, table(cluster))]
    assert len(texts) == bool(advice) and all(words in texts[0] for words in advice)


@pytest.mark.parametrize("archive", [DOWN, Pending(), group_archive(era=1, view=0, op=5)])
def test_a_restart_does_not_outrun_the_report_of_a_lost_database(archive):
    cluster, local = two_survivors(), Mock(supervisor=b"supervisor")
    local.reports.outdated = ()
    change = SettingsChange("n1", StartupSettings(), Mock(), Mock(state=lambda group: archive))
    change.rollout = Mock(phase=RestartPhase.RESTARTING, led=(), to_move=lambda routes, now: [])
    _, effects = change.update(cluster, table(cluster), local, 0)
    assert (SendLocal(b"supervisor", RestartNode("n1")) in effects) == isinstance(archive, GroupArchive)


@pytest.mark.parametrize("archive", [Archive(error="no reply"), Archive(era=1)])
def test_a_recovery_needs_the_checkpoint_beside_its_log(archive):
    def choose(**fields):
        lost = [LogState(node, "recovering", 1, 0, -1, 0, 0, 0) for node in ("n2", "n3")]
        survivor = LogState("n1", "view_change", 1, 4, 3, 100, 95, 10, is_loaded=True, **fields)
        return choose_source(0, NODES, [survivor, *lost], archive)

    assert choose(has_checkpoint=True).op == 100
    with pytest.raises(ClusterError, match="only complete copy"):
        choose()


def test_a_replacement_overrides_only_the_databases_that_it_has_replaced(tmp_path):
    def configured(dsn):
        config = ClusterConfig(local=LocalConfig(state_dir=tmp_path))
        return dataclasses.replace(config, storage=dataclasses.replace(config.storage, dsn=dsn))

    replacement_file(configured("a")).parent.mkdir()
    store_replacement(configured("a"), ArchiveReplacement(1, "b"))
    store_replacement(configured("a"), ArchiveReplacement(2, "c"))
    assert [external_dsn(configured(dsn)) for dsn in ("a", "b", "c", "d", "")] == ["c", "c", "c", "d", ""]
    assert "secret" not in repr(ArchiveReplacement(1, "password=secret"))


@pytest.mark.parametrize("others", [DOWN, Pending()])
@pytest.mark.parametrize("is_foreign", [False, True])
def test_a_database_that_one_node_can_use_is_not_lost(others, is_foreign, monkeypatch):
    class CutOff(Cluster):
        def answer(self, command, arguments):
            is_read = arguments.get("node") == "n3" and self.clock.now > 2
            found = group_archive(era=1, view=0, op=5, is_foreign=is_foreign) if is_read else Pending()
            self.archive = found if arguments.get("node") == "n3" else others
            return super().answer(command, arguments)

    monkeypatch.setattr(archive_move, "is_embedded", lambda admin: False)
    monkeypatch.setattr(archive_move, "is_down", lambda admin: True)
    monkeypatch.setattr(archive_move, "read_snapshot", lambda admin: Mock(status=admin.answer("status", {})))
    assert archive_move.is_lost(CutOff(None)) == is_foreign


@pytest.mark.parametrize("missing", [[], [0]])
def test_the_loser_of_two_moves_is_told_and_keeps_its_dsn_file(missing, tmp_path, monkeypatch):
    cluster, config = Cluster(DOWN), ClusterConfig(local=LocalConfig(state_dir=tmp_path))
    storage = dataclasses.replace(config.storage, dsn="dbname=lost", dsn_file=tmp_path / "dsn")
    cluster.config = dataclasses.replace(config, storage=storage)
    replacement_file(config).parent.mkdir()
    store_replacement(cluster.config, ArchiveReplacement(2, "dbname=winner"))
    monkeypatch.setattr(archive_refill, "missing_groups", Mock(side_effect=[missing]))
    with pytest.raises(ClusterError, match=r"another `storage move` has chosen .*winner"):
        archive_refill.finish_replacement(cluster, "dbname=loser", Mock())
    assert not storage.dsn_file.exists()


@pytest.mark.parametrize(("reaches_storage", "groups"), [(None, {0, 1}), (False, {0, 1}), (True, {0})])
def test_an_idle_group_needs_a_checkpoint_unless_a_node_reaches_the_database(reaches_storage, groups):
    known, checks = two_survivors(storage="down"), {"n2": Mock(reaches_storage=reaches_storage)}
    cluster = Mock(
        states=known.states, living=known.living, current=known.current, groups=range(2), checks=checks
    )
    assert unarchived_groups(cluster) == groups
