"""The warnings about a moment that is not what the game had at the requested time."""

from __future__ import annotations

from connserver.admin.backup.shortfall import describe_shortfall
from connserver.admin.backup.targets import find_mark
from connserver.config import BackupConfig
from tests.support.backup_names import NamedBackups

DAILY = BackupConfig(every_hours=24)


def test_a_missing_step_differs_from_an_idle_game():
    game = NamedBackups(DAILY).play(1)
    assert not describe_shortfall(game.catalog(), game.now + 9_000)
    lost = game.catalog().increments[-2]
    game.names.remove(lost.name)
    assert "lacks a file" in describe_shortfall(game.catalog(), None)
    assert not describe_shortfall(game.catalog(), lost.time - 1)
    game.take_full()
    assert not describe_shortfall(game.catalog(), None)


def test_replaced_data_is_named_until_the_restored_data_has_a_backup():
    game = NamedBackups(DAILY).play(1)
    replaced_at = game.restore()
    catalog = game.catalog()
    assert not describe_shortfall(catalog, None)
    assert not describe_shortfall(catalog, find_mark(catalog.marks, "restore", game.now).time)
    assert "a restore replaced" in describe_shortfall(catalog, replaced_at + 1)
    assert "a restore replaced" in describe_shortfall(catalog.without({catalog.fulls[-1].name}), None)
