"""Which machine uploads a backup, what is removed at the destination, and how rclone is called."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.backup import remote_copy, scheduled
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.scheduled import COPY_WAIT_S, BackupJob
from connserver.admin.backup.series import Series
from connserver.config import BackupConfig, ClusterConfig, LocalConfig, Locations, NodeConfig
from connserver.errors import ClusterError
from tests.support.status import cluster_status, node_status

DAY_S = 86_400
NOON = 20_000 * DAY_S + 12 * 3_600
TODAY, YESTERDAY = "2024-10-04T12:00:00Z", "2024-10-03T12:00:00Z"
SETTINGS = BackupConfig(every_hours=24, keep=2, copy_to="offsite:")
N1, N2, N3 = (Series("game", node, "0123abcd") for node in ("n1", "n2", "n3"))


@pytest.mark.parametrize(
    ("node", "state", "reported", "problem", "files", "waited_s", "uploads"),
    [
        ("n1", "alive", TODAY, "", [N1.name(NOON)], COPY_WAIT_S, False),
        ("n3", "alive", TODAY, "", [N3.name(NOON)], 0, False),
        ("n1", "alive", YESTERDAY, "", [], 0, False),
        ("n3", "alive", YESTERDAY, "", [N3.name(NOON - DAY_S)], 0, True),
        ("n1", "dead", YESTERDAY, "", [N1.name(NOON)], 0, True),
        ("n1", "alive", TODAY, "not copied", [N1.name(NOON)], 0, True),
        ("n1", "alive", YESTERDAY, "", [N1.name(NOON)], COPY_WAIT_S, True),  # its upload hangs
        ("n1", "alive", TODAY, "", [], COPY_WAIT_S, True),  # it has another destination
        ("n1", "alive", TODAY, "", [N1.name(NOON), N2.name(NOON)], 0, True),  # n2 was interrupted
    ],
)
def test_n2_uploads_unless_a_peer_does(
    tmp_path, monkeypatch, node, state, reported, problem, files, waited_s, uploads
):
    admin, remote = MagicMock(), Mock(list_names=lambda: files)
    job = Mock(role="backup", node=node, state="ready", endpoint=reported, reason=problem)
    admin.__enter__().call.return_value = cluster_status(nodes=[node_status(node, state)], processes=[job])
    monkeypatch.setattr(scheduled, "Admin", lambda *arguments: admin)
    monkeypatch.setattr(scheduled, "RemoteCopy", lambda *arguments: remote)
    nodes = tuple(NodeConfig(name=series.node) for series in (N1, N2, N3))
    for runs_as, expected in (("copy", False), (None, uploads)):
        local = LocalConfig(node="n2", state_dir=tmp_path, runs_as=runs_as)
        config = ClusterConfig(nodes=nodes, backup=SETTINGS, local=local)
        BackupJob(config, Locations(config))._copy(N2, N2.name(NOON), NOON + waited_s)
        assert remote.upload.called == expected


def test_the_copies_of_a_lost_node_expire_and_those_of_one_night_count_once():
    old = [series.name(NOON - 2 * DAY_S) for series in (N1, N3)]
    kept = [N1.name(NOON - DAY_S), N3.name(NOON - DAY_S + 5), N2.name(NOON), N3.name(NOON + 9 * DAY_S)]
    foreign = replace(N1, cluster_id="ffffffff").name(0)
    assert N2.expired_copies([*old, *kept, foreign], N2.name(NOON), SETTINGS) == old


def test_rclone_suits_r2_and_b2_and_its_real_error_is_reported(tmp_path, monkeypatch):
    errors = "ERROR : Failed to save config after 3 tries: permission denied\nERROR : quota exceeded\n"
    run = Mock(return_value=Mock(returncode=1, stderr=errors))
    monkeypatch.setattr(remote_copy.subprocess, "run", run)
    remote = RemoteCopy(SETTINGS, tmp_path / "backups", tmp_path)
    with pytest.raises(ClusterError, match=r"\(quota exceeded\)"):
        remote.upload("new")
    with pytest.raises(ClusterError):
        remote.remove(["old"])
    upload, delete, hide = (call.args[0] for call in run.call_args_list)
    assert "--s3-no-head" in upload and {*delete} - {*hide} == {"--b2-hard-delete"}
    assert run.call_args.kwargs["cwd"] == tmp_path
