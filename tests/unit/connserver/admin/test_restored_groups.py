"""After a restore, each group begins its log after the archive's last op, exactly once."""

from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.restore import first_start
from connserver.admin.restore.first_start import _try_start_group
from connserver.cluster.admin_api.recovery import BeginEra
from connserver.protocol.ids import SPLIT_ERA, split_base_op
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


def requested_eras(log_eras, archive_eras):
    """Return the eras that are begun if the nodes answer with these, in this order."""
    logs = [
        Mock(base=0, era=log_era, archive=group_archive(era=archive_era, view=0, op=22))
        for log_era, archive_era in zip(log_eras, archive_eras, strict=True)
    ]
    admin = Mock()
    admin.call.side_effect = [*logs, None]
    _try_start_group(admin, route(1), "n1", set(NODES[: len(logs)]))
    return [each.args[0].era for each in admin.call.call_args_list if isinstance(each.args[0], BeginEra)]


@pytest.mark.parametrize("log_era", [0, 1, SPLIT_ERA])
@pytest.mark.parametrize(("archive_era", "era"), [(2, 3), (3, 3), (7, 7)])
def test_the_era_of_a_start_depends_only_on_the_backup(log_era, archive_era, era):
    assert requested_eras([log_era] * 3, [archive_era] * 3) == [era]


def test_a_start_whose_node_is_away_is_not_superseded():
    assert requested_eras([0, 3], [3, 3]) == []


def test_an_archive_that_another_start_raises_meanwhile_leads_to_no_greater_era():
    assert requested_eras([0, 0], [70_000, 140_000]) == [70_000]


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
