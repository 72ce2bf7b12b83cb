"""Which machine uploads which files, what is removed at the destination, and how rclone is called."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.backup import remote_copy
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.job import uploader_choice
from connserver.admin.backup.job.rclone_server import RcloneServer
from connserver.admin.backup.job.uploader_choice import COPY_WAIT_S, RESTART_WAIT_S, UploaderChoice
from connserver.admin.backup.job.uploads import plan_uploads, wants_increments
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.retention import expired
from connserver.config import BackupConfig, ClusterConfig, LocalConfig, NodeConfig
from connserver.errors import ClusterError
from tests.support.backup_names import DAY_S, N1, N2, N3, NOON, NamedBackups
from tests.support.status import cluster_status, node_status

SETTINGS = BackupConfig(every_hours=24, keep=2, copy_to="offsite:")


@pytest.fixture
def n2(tmp_path):
    nodes = tuple(NodeConfig(name=series.node) for series in (N1, N2, N3))
    local = LocalConfig(node="n2", state_dir=tmp_path)
    return UploaderChoice(ClusterConfig(nodes=nodes, backup=SETTINGS, local=local))


def test_rclone_restarts_when_its_configuration_is_replaced(tmp_path):
    file = tmp_path / "rclone.secret"
    file.write_text("one")
    server = RcloneServer(RemoteCopy(replace(SETTINGS, rclone_config_file=file), tmp_path))
    server._call = Mock(return_value="")
    server._start = Mock(side_effect=lambda: setattr(server, "_process", Mock(poll=lambda: None)))
    for _ in range(2):
        server.upload(file.name, tmp_path)
    file.write_text("another")
    server.upload(file.name, tmp_path)
    assert server._start.call_count == 2


@pytest.mark.parametrize("peer", [("n3", "alive", ""), ("n1", "dead", ""), ("n1", "alive", "not copied")])
def test_n2_takes_over_when_n1_has_not_been_healthy_for_a_while(n2, monkeypatch, peer):
    admin = MagicMock()
    monkeypatch.setattr(uploader_choice, "Admin", lambda *arguments: admin)

    def waits(now, node, state, problem):
        job = Mock(role="backup", node=node, state="ready", reason=problem)
        admin.__enter__().call.return_value = cluster_status(
            nodes=[node_status(node, state)], processes=[job]
        )
        return n2.has_preferred_peer(now)

    assert waits(NOON, "n1", "alive", "") and waits(NOON + 1, *peer)
    assert not waits(NOON + RESTART_WAIT_S, *peer)


def test_n2_takes_over_from_a_healthy_peer_whose_copy_does_not_arrive(n2):
    stale = Catalog.of([N1.name(NOON - DAY_S), N2.name(NOON)], "game")
    assert not n2.is_peer_late(stale, NOON, NOON + 1)
    assert n2.is_peer_late(stale, NOON, NOON + COPY_WAIT_S)
    assert not n2.is_peer_late(Catalog.of([N1.name(NOON)], "game"), NOON, NOON + COPY_WAIT_S)


def uploads(backups, remote, is_continuous=True):
    catalog = Catalog.of(remote, "game")
    batches = plan_uploads(backups.catalog(), catalog, SETTINGS, backups.now, is_continuous=is_continuous)
    return {name for batch in batches for name in batch}


def test_a_machine_that_takes_over_uploads_its_newest_moment_but_not_the_history_again():
    first = NamedBackups(SETTINGS, N1).play(30)
    second = NamedBackups(SETTINGS, N2, NOON + 5).play(31)
    assert uploads(first, []) == first.names
    added = Catalog.of(uploads(second, first.names), "game")
    assert added.moment_at(None).time == second.now
    assert len(added.fulls) == 1 and len(added.names) < len(second.names) * 0.6
    assert not uploads(second, first.names | added.names)


def test_any_file_that_the_remote_loses_is_uploaded_again():
    backups = NamedBackups(SETTINGS, now=NOON + 14 * 3_600).play(2.5)
    backups.mark("deploy")
    backups.play(1).clean_up()
    for name in backups.names:
        assert uploads(backups, backups.names - {name}) == {name}


def test_a_remote_that_is_in_use_gets_one_file_a_day_until_its_owner_opts_in():
    backups = NamedBackups(SETTINGS).play(1)
    remote = uploads(backups, [], is_continuous=False)
    backups.take_full()
    assert len(remote) == 1 and not uploads(backups, remote, is_continuous=False)
    assert not wants_increments(SETTINGS, remote, "game")
    assert wants_increments(replace(SETTINGS, copy_mode="continuous"), remote, "game")
    assert wants_increments(SETTINGS, remote, "another-game")
    assert not wants_increments(replace(SETTINGS, copy_mode="scheduled"), [], "game")


def test_the_copies_of_a_lost_node_expire_and_those_of_one_night_count_once():
    old = [series.name(NOON - 2 * DAY_S) for series in (N1, N3)]
    kept = [N1.name(NOON - DAY_S), N3.name(NOON - DAY_S + 5), N2.name(NOON), N3.name(NOON + 9 * DAY_S)]
    foreign = replace(N1, cluster_id="ffffffff").name(0)
    assert expired(Catalog.of([*old, *kept, foreign], "game").of_game(N2.cluster_id), SETTINGS, NOON) == old


def test_rclone_suits_r2_b2_and_drive_and_its_real_error_is_reported(tmp_path, monkeypatch):
    errors = "ERROR : Failed to save config after 3 tries: permission denied\nERROR : quota exceeded\n"
    run = Mock(side_effect=lambda args, **options: Mock(args=args, returncode=1, stderr=errors))
    monkeypatch.setattr(remote_copy.subprocess, "run", run)
    monkeypatch.setattr(remote_copy, "find_rclone", lambda *_: "rclone")
    (file := tmp_path / "rclone.secret").touch()
    remote = RemoteCopy(replace(SETTINGS, rclone_config_file=file), tmp_path)
    with pytest.raises(ClusterError, match=r"\(quota exceeded\)"):
        remote.upload(["new"], tmp_path / "backups")
    with pytest.raises(ClusterError):
        remote.remove(["old"])
    upload, delete, hide = (call.args[0] for call in run.call_args_list)
    assert "--s3-no-head" in upload
    assert {*delete} - {*hide} == {"--b2-hard-delete", "--drive-use-trash=false"}
    assert run.call_args.kwargs["cwd"] == tmp_path
