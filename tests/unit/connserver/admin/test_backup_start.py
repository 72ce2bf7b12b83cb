"""`backup` while PostgreSQL restarts."""

from __future__ import annotations

from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.backup.write import _server_version
from connserver.errors import DatabaseUnreachable, StorageError
from tests.support.admin import FakeAdmin, VirtualClock

STARTING = DatabaseUnreachable("PostgreSQL cannot be reached: FATAL: the database system is starting up")


def version_after(monkeypatch: pytest.MonkeyPatch, attempts: object) -> int:
    monkeypatch.setattr("connserver.storage.connection.connect", Mock(side_effect=attempts))
    monkeypatch.setattr("connserver.storage.connection.major_version", lambda connection: 18)
    admin = FakeAdmin()
    admin.clock = VirtualClock()
    return _server_version(admin, "", has_peers=False)


def test_it_waits_for_the_server(monkeypatch: pytest.MonkeyPatch) -> None:
    assert version_after(monkeypatch, [DatabaseUnreachable("no socket"), *[STARTING] * 9, MagicMock()]) == 18


def test_a_server_that_is_still_starting_is_not_called_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(StorageError, match=r"starting up\. Wait until it accepts connections; then"):
        version_after(monkeypatch, STARTING)
