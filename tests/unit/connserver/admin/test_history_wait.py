"""Readers of the history wait until the archive has what the groups had committed."""

from unittest.mock import Mock

from connserver.admin.history import reading


def test_a_group_that_a_split_creates_during_the_wait_is_not_awaited(monkeypatch):
    monkeypatch.setattr(reading, "attempts", lambda *_: range(3))
    connection = Mock()
    connection.execute.return_value.fetchall.side_effect = [[(0, 4)], [(0, 5), (1, 0)]]
    reading._wait_until_archived(Mock(), connection, [5])
    assert connection.execute.call_count == 2
