"""Which restores succeed another server, and how both servers learn of each other."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.job import offsite
from connserver.admin.backup.listing import list_backups
from connserver.admin.backup.names import Ending
from connserver.admin.backup.series import Series
from connserver.admin.backup.takeover import publish_claims, store_claims
from connserver.admin.restore import source
from connserver.cli.host import backup_source
from connserver.config import Locations, Overrides, load_cluster
from connserver.config.rehearsals import Purpose, store_purpose
from tests.support.backup_names import NOON

OLD, NEW = Series("game", "n1", "aaaaaaaa"), Series("game", "n1", "bbbbbbbb")
ENDING = Ending(OLD.cluster_id, "source", NOON)
RECORD = NEW.succession_name(1000 * (NOON + 60), ENDING)


def load(folder: Path, **environ: str):
    (file := folder / "cluster.toml").write_text(
        'cluster = {name = "game"}\nauth = {allow_anonymous = true}\nhttps = {domain = "game.test"}\n'
        f"backup = {{every_hours = 24, copy_to = '{folder / 'remote'}'}}\n"
    )
    config = load_cluster(file, environ=environ, flags=Overrides(state_dir=folder / "state"))
    assert Locations(config).cluster_dir.is_dir()
    return config


@pytest.mark.parametrize(
    ("purpose", "answer", "domain", "succeeds"),
    [
        (Purpose.NONE, Purpose.NONE, "game.test", True),
        (Purpose.PRODUCTION, Purpose.PRODUCTION, "other.test", False),
        (Purpose.REHEARSAL, Purpose.REHEARSAL, "game.test", False),
        (Purpose.UNDECIDED, Purpose.REHEARSAL, "game.test", False),
        (Purpose.UNDECIDED, Purpose.NONE, "game.test", False),
        (Purpose.UNDECIDED, Purpose.PRODUCTION, "game.test", True),
    ],
)
def test_only_production_succeeds_and_anything_can_become_it(tmp_path, purpose, answer, domain, succeeds):
    config = load(tmp_path)
    directory = BackupDirectory.of(config, NEW.cluster_id)
    store_purpose(config, purpose)
    store_claims(config, NEW.cluster_id, [ENDING], NOON + 60, domain)
    store_purpose(config, answer)
    publish_claims(config)
    assert bool(directory.catalog().entries) == succeeds
    publish_claims(load(tmp_path, CS_RUNS_AS="production"))
    assert directory.catalog().order == [OLD.cluster_id, NEW.cluster_id]


def test_a_running_server_notices_its_successor_through_a_short_listing(tmp_path, monkeypatch):
    config, remote = load(tmp_path), Mock()
    remote.list_sizes.return_value = {}
    remote.differing.return_value = []
    monkeypatch.setattr(offsite, "RemoteCopy", lambda *_: remote)
    fulls = Mock(damaged=frozenset(), taken_at=0)
    job = offsite.OffsiteCopy(config, BackupDirectory.of(config, OLD.cluster_id), fulls)
    for minute in range(10):
        job.synchronize(NOON + 60 * minute)
    assert [call.args for call in remote.list_sizes.call_args_list] == [(), (OLD.descent_folder,)]
    assert not job.replaced_by
    remote.list_sizes.return_value = {RECORD: 1}
    job.synchronize(NOON + 600)
    assert job.replaced_by == NEW.cluster_id


def test_the_replacement_lists_and_restores_what_is_only_off_site(tmp_path, monkeypatch):
    config = load(tmp_path)
    earlier = [OLD.name(NOON - 20), OLD.mark_name(1000 * (NOON - 10), "deploy"), OLD.name(NOON)]
    files = [tmp_path / "remote" / name for name in (*earlier, RECORD, OLD.name(NOON + 900))]
    for file in (*files, Locations(config).backup_dir / NEW.name(NOON + 70)):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    listed = list_backups("", config)
    assert [mark.label for mark in listed.marks] == ["deploy"]
    assert [branch.cluster_id for branch in listed.branches] == [NEW.cluster_id, OLD.cluster_id]

    monkeypatch.setattr(source, "assemble", lambda _, catalog, time, *rest: catalog.moment_at(time))
    monkeypatch.setattr(source, "newest_ledger", lambda _, catalog, *rest: catalog.moment_at(None).time)
    monkeypatch.setattr(source, "attach_ledger", attach := Mock())
    for cluster_id, ledger_time in (("", NOON + 70), (OLD.cluster_id, NOON + 900)):
        selection = source.Selection(before="deploy", cluster_id=cluster_id)
        fetched = source.fetch_own(
            selection, config, NEW.cluster_id, tmp_path / "file", Mock(), needs_ledger=not cluster_id
        )
        assert (fetched.time, attach.call_args.args[1]) == (NOON - 20, ledger_time)
        assert "payments are NOT included" in source.describe_moment(fetched)


def test_only_a_restore_reads_the_newest_moment_for_its_ledger(tmp_path, monkeypatch):
    config = load(tmp_path)
    (remote := tmp_path / "remote").mkdir()
    for name in (OLD.name(NOON - 20), OLD.mark_name(1000 * (NOON - 10), "deploy"), OLD.name(NOON)):
        (remote / name).parent.mkdir(exist_ok=True)
        (remote / name).touch()
    monkeypatch.setattr(source, "assemble", lambda _, catalog, time, *rest: catalog.moment_at(time))
    monkeypatch.setattr(source, "read_origin", lambda file: None)
    monkeypatch.setattr(source, "newest_ledger", newest_ledger := Mock(return_value=[]))

    backup_source.selected_file(
        backup_source.Selection(str(remote), before="deploy"), config, tmp_path, quiet=True
    )
    newest_ledger.assert_not_called()
    source.fetch(source.Selection(str(remote), before="deploy"), config, tmp_path / "file", Mock())
    newest_ledger.assert_called_once()
