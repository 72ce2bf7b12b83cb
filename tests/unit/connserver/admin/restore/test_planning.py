"""What a restore chooses and refuses before it stops anything."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from connserver.admin.backup.repository import Repository
from connserver.admin.backup.series import Series
from connserver.admin.restore import planning, runner, source
from connserver.admin.restore.contents import Contents
from connserver.admin.restore.preview import RestorePreview, describe_restore
from connserver.admin.restore.source import Selection
from connserver.config import ClusterConfig, Overrides, load_cluster
from connserver.config.service_unit import ServiceUnit
from connserver.errors import ClusterError

ID = "0123abcd"
MIDNIGHT = 1_700_006_400


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    (file := tmp_path / "cluster.toml").write_text('[cluster]\nname = "vale"\n')
    return load_cluster(file, flags=Overrides(state_dir=tmp_path / "state"))


def test_the_closer_of_the_local_and_the_remote_moment_is_used(
    config: ClusterConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def place_of(clock: str, cluster_id: str = "") -> str:
        selection = Selection(at=f"2023-11-15T{clock}:00Z", cluster_id=cluster_id)
        found = source.fetch_own(selection, config, ID, tmp_path / "file", Mock(), needs_ledger=False)
        return Path(found.location).name

    for place, hours in {"local": (2, 6), "remote": (1, 2, 4)}.items():
        (tmp_path / place).mkdir()
        for hour in hours:
            (tmp_path / place / Series("vale", "n1", ID).name(MIDNIGHT + 3_600 * hour)).touch()
    config = replace(config, backup=replace(config.backup, copy_to="remote"))
    monkeypatch.setattr(
        "connserver.admin.backup.sources.open_repository",
        lambda name, *_: Repository(str(tmp_path / (name or "local"))),
    )
    monkeypatch.setattr(source, "assemble", lambda _, catalog, time, *rest: catalog.moment_at(time))
    assert [*map(place_of, ("01:30", "03:00", "05:00", "06:00"))] == ["remote", "local", "remote", "local"]
    with pytest.raises(ClusterError, match="no game data with the ID ffffffff"):
        place_of("06:00", "ffffffff")
    with pytest.raises(ClusterError) as refusal:
        source.fetch_own(
            Selection(before="update"), config, ID, tmp_path / "file", Mock(), needs_ledger=False
        )
    assert str(refusal.value).count("no update is marked") == 1


def test_a_file_has_only_one_moment() -> None:
    with pytest.raises(ClusterError, match="only one moment"):
        Selection(__file__, before="update").single_file()


def test_the_backups_splits_count_if_the_present_ones_are_unknown() -> None:
    assert planning.choose_groups(1, (0, 100), (0, 200)) == (0, 100)
    assert planning.choose_groups(1, (), (0, 200)) == (0, 200)
    assert planning.choose_groups(2, (), (0, 200)) == (0, 32_768)


def test_the_saved_and_the_restored_data_must_fit_together(
    config: ClusterConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(planning.shutil, "disk_usage", lambda _: Mock(free=planning.SPARE_BYTES + 100))
    planning._require_space(config, Contents(1, 50, {}, (), []), planning._Present(1, 100))
    with pytest.raises(ClusterError, match="free some space"):
        planning._require_space(config, Contents(1, 51, {}, (), []), planning._Present(1, 100))


def test_a_copy_does_not_take_productions_service_for_its_own(
    config: ClusterConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = ServiceUnit("connserver-vale", Path("python"), config.file, config.local.state_dir, "connserver")
    monkeypatch.setattr(runner, "BOOTED", tmp_path)
    monkeypatch.setattr(runner, "read_unit", lambda _: unit)
    assert runner.Runner(config).was_running
    assert not runner.Runner(
        replace(config, local=replace(config.local, state_dir=tmp_path / "copy"))
    ).was_running


@pytest.mark.parametrize(
    ("head", "is_running", "warns"), [(8, False, True), (7, False, False), (8, True, False)]
)
def test_changes_that_an_undo_would_lack_are_announced(
    config: ClusterConfig, monkeypatch: pytest.MonkeyPatch, head: int, is_running: bool, warns: bool
) -> None:
    connect = MagicMock()
    connect().__enter__().execute.return_value = [(0, 1, 7)]
    monkeypatch.setattr("connserver.storage.connection.connect", connect)
    monkeypatch.setattr(planning, "existing_database", MagicMock())
    monkeypatch.setattr(planning, "_measure", lambda _: planning._Present())
    monkeypatch.setattr(planning, "is_running", lambda _: is_running or planning.existing_database.called)
    monkeypatch.setattr(planning, "log_heads", lambda _: [(0, 1, head)])
    warnings = planning._warnings(config, planning._read_present(config, ID), 1)
    assert any("start the game before" in warning for warning in warnings) == warns


def test_a_backup_from_the_future_does_not_promise_a_loss_of_zero_seconds() -> None:
    preview = RestorePreview("vale", source.Fetched("file", MIDNIGHT + 7_200), "", 1, 1, {}, 1, [])
    assert "LOSES all changes since then" in " ".join(describe_restore(preview, MIDNIGHT))
