"""A start lowers a retention only if someone has confirmed it."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.admin.host import supervision
from connserver.admin.host.deletions import deletions, deletions_at_start
from connserver.cli.host.deletions import confirm_start
from connserver.config import ClusterConfig, Overrides, load_cluster


class Started(Exception):
    """Ends a start before it has any processes."""


def load(folder: Path, text: str) -> ClusterConfig:
    (folder / "cluster.toml").write_text(f'backup.copy_to = "offsite:"\n{text}')
    return load_cluster(folder / "cluster.toml", environ={}, flags=Overrides(state_dir=folder / "state"))


def start(config: ClusterConfig) -> ClusterConfig:
    def stop(running: ClusterConfig) -> None:
        raise Started(running)

    confirm_start(config, yes=False)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Started) as started:
        patch.setattr(supervision, "refuse_taken_endpoints", stop)
        supervision.run_supervisor(config, supervision.Reporter())
    return started.value.args[0]


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("storage.history_days", 30),
        ("storage.sql_views", True),
        ("auth.session_max_age_s", 0),
        ("backup.keep", 30),
        ("backup.keep_days", 30),
        ("backup.keep_steps_hours", 100),
        ("backup.every_hours", 168),
    ],
)
def test_an_unattended_start_takes_only_the_other_edits(tmp_path, capsys, setting, value):
    start(load(tmp_path, f"{setting} = {value}".lower()))
    for _ in range(2):
        running = start(load(tmp_path, "limits.burst = 9"))
        assert (running.setting(setting), running.limits.burst) == (value, 9)
        assert f"Not changing {setting} " in capsys.readouterr().err


def test_a_confirmation_counts_once_and_only_for_its_values(tmp_path):
    start(load(tmp_path, "backup.keep = 30"))
    lower = load(tmp_path, "backup.keep = 20")
    confirm_start(lower, yes=True)
    assert start(load(tmp_path, "backup.keep = 2")).backup.keep == 30
    assert start(lower).backup.keep == 30
    assert "from 30 to 20" in deletions_at_start(lower)[0]
    confirm_start(lower, yes=True)
    assert start(lower).backup.keep == 20


@pytest.mark.parametrize(
    ("old", "new", "count"),
    [
        ("", "backup.keep_days = 3", 1),
        ("backup.keep_days = 3", "", 0),
        ("", "backup.keep = 3", 1),
        ("", "backup.every_hours = 1", 0),
        ("backup.keep = 30", "backup.keep = 30\nbackup.every_hours = 1", 1),
    ],
)
def test_the_effective_retention_of_backups_counts(tmp_path, old, new, count):
    assert len(deletions(load(tmp_path, old), load(tmp_path, new))) == count
