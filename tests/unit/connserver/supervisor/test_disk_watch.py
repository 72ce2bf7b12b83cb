"""Which node may trim the archive. tests/integration/test_history_budget.py uses a real database."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from connserver.config import ClusterConfig, Locations, NodeConfig
from connserver.storage import awaited_history, change_log, connection, history_segments
from connserver.supervisor.disk_watch import DiskWatch


@pytest.mark.parametrize(
    ("may_trim", "is_own", "deletes"), [(True, True, True), (True, False, False), (False, True, False)]
)
def test_only_an_active_owner_limits_the_history_and_the_change_log(
    tmp_path, monkeypatch, may_trim, is_own, deletes
):
    database = Mock(execute=Mock(return_value=[(0,)]))
    for module, function, result in (
        (connection, "connect", nullcontext(database)),
        (awaited_history, "is_awaited", False),
        (awaited_history, "read_groups", [Mock(since=0.0)]),
        (history_segments, "read_segments", [history_segments.Segment("history", 0, None)]),
        (history_segments, "trim_history", False),
        (change_log, "limit_change_log", None),
        (DiskWatch, "_is_own", is_own),
    ):
        monkeypatch.setattr(module, function, Mock(return_value=result))
    config = ClusterConfig(nodes=(NodeConfig(name="n1"),))
    watch = DiskWatch(config, Mock(Locations, cluster_dir=tmp_path))
    watch.is_local = False

    watch._check_database(0.0, may_trim=may_trim)

    assert history_segments.trim_history.called == deletes
    assert change_log.limit_change_log.called == deletes
