"""When a continuous backup needs a new full backup to build on."""

from unittest.mock import Mock

from connserver.admin.backup.job import full_backups
from connserver.admin.backup.job.full_backups import WEB_FILES_INTERVAL_S, FullBackups
from connserver.config import ClusterConfig, NodeConfig

NOW = 1_700_000_000


def test_changed_web_files_need_a_full_backup_at_once_and_then_once_per_interval(monkeypatch):
    monkeypatch.setattr(full_backups, "read_base", Mock(return_value=Mock(settings="same", web_files="old")))
    monkeypatch.setattr(full_backups, "source_digests", Mock(return_value=("same", "new")))
    monkeypatch.setattr(FullBackups, "_refresh_latest", Mock())
    position = Mock(ms=1000 * NOW)
    catalog = Mock(find_moment=Mock(return_value=Mock(position=position)))
    backups = FullBackups(ClusterConfig(nodes=(NodeConfig(name="n1"),)), Mock(), Mock(is_enabled=True))

    assert backups._plan_base(catalog, position, NOW)
    assert not backups._plan_base(catalog, position, NOW + WEB_FILES_INTERVAL_S - 1)
    assert backups._plan_base(catalog, position, NOW + WEB_FILES_INTERVAL_S)
