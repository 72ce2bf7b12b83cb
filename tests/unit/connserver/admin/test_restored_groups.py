"""After a restore, each group begins its log after the archive's last op, exactly once."""

from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.restore import first_start
from connserver.admin.restore.first_start import _try_start_group
from connserver.cluster.admin_api.recovery import BeginEra
from connserver.protocol.ids import split_base_op
from tests.support.cluster_state import group_archive
from tests.support.status import NODES, cluster_status, route

ARCHIVE = group_archive(era=3, view=0, op=22)


@pytest.mark.parametrize(
    ("base", "has_started"), [(0, False), (split_base_op(1), False), (split_base_op(1) + 22, True)]
)
def test_the_empty_log_of_a_split_group_is_not_a_restored_one(base, has_started):
    admin = Mock()
    admin.call.return_value = Mock(base=base, status="normal", era=2, archive=ARCHIVE)
    assert _try_start_group(admin, route(1), "n1", set(NODES)) == has_started
    assert isinstance(admin.call.call_args.args[0], BeginEra) != has_started


@pytest.mark.parametrize(("log_era", "era"), [(0, 3), (2, 3), (3, 4)])
def test_a_group_begins_with_the_archives_era_unless_an_earlier_attempt_has_used_it(log_era, era):
    admin = Mock()
    admin.call.return_value = Mock(base=0, era=log_era, archive=ARCHIVE)
    _try_start_group(admin, route(1), "n1", set(NODES))
    assert admin.call.call_args.args[0].era == era


def test_split_groups_begin_on_different_nodes(monkeypatch):
    admin = MagicMock()
    call = admin.return_value.__enter__.return_value.call
    routes = [*map(route, range(4))]
    call.return_value = Mock(nodes=cluster_status().nodes, routes=routes, base=0, era=0, archive=ARCHIVE)
    monkeypatch.setattr(first_start, "Admin", admin)
    first_start._try_start_groups(Mock(), Mock())
    requests = [each.args[0] for each in call.call_args_list]
    assert [each.node for each in requests if isinstance(each, BeginEra)] == [*NODES, "n1"]


@pytest.mark.parametrize(("known", "is_done"), [(1, False), (3, True)])
def test_the_start_ends_only_when_the_nodes_know_the_groups_of_splits(monkeypatch, known, is_done):
    admin = MagicMock()
    reply = Mock(nodes=cluster_status().nodes, routes=[*map(route, range(known))], base=22, status="normal")
    admin.return_value.__enter__.return_value.call.return_value = reply
    monkeypatch.setattr(first_start, "Admin", admin)
    monkeypatch.setattr(first_start, "current_group_count", lambda config: 3)
    assert first_start._try_start_groups(Mock(), Mock()) == is_done
