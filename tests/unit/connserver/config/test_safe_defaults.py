"""Durability and backups are on where a game needs them, unless cluster.toml turns them off."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from connserver.admin.backup.settings import settings_text
from connserver.admin.host.service import unit
from connserver.admin.host.settings import on_this_host
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster, service_unit
from connserver.config.developer import Developer
from connserver.config.differences import differences
from connserver.config.safe_defaults import with_safe_defaults
from connserver.config.serialization import from_text, to_text
from connserver.config.shared import shared_text, with_shared
from connserver.supervisor.node_settings import begin_with

OPT_OUTS = 'replication.durability = "Process"\nbackup.every_hours = 0\n'


def load(folder: Path, text: str = "", state: str = "state", **flags) -> ClusterConfig:
    (folder / "cluster.toml").write_text(text)
    overrides = Overrides(state_dir=folder / state, **flags)
    return load_cluster(folder / "cluster.toml", environ={}, flags=overrides)


def machines(count: int) -> str:
    nodes = (
        f'[[nodes]]\nname = "n{number}"\nhost = "127.0.0.{number}"\ngateways = ["127.0.0.{number}:9000"]\n'
        for number in range(1, count + 1)
    )
    return 'cluster.insecure_network = true\nstorage.dsn = "host=db"\n' + "".join(nodes)


def values(config: ClusterConfig) -> tuple[str, int]:
    return config.replication.durability, config.backup.every_hours


@pytest.fixture(autouse=True)
def service(tmp_path, monkeypatch):
    monkeypatch.setattr(service_unit, "SYSTEM_UNITS", tmp_path)
    monkeypatch.setattr("sys.executable", "/bin/python")
    (tmp_path / "connserver-demo.service").write_text(unit(load(tmp_path), "connserver"))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ("power", 24)),
        (machines(2), ("power", 24)),
        (machines(3), ("process", 24)),
        (OPT_OUTS, ("process", 0)),
        ('replication.durability = "power"\nbackup.every_hours = 6\n' + machines(3), ("power", 6)),
    ],
)
def test_commands_processes_and_backups_agree_on_a_services_values(tmp_path, text, expected):
    config = load(tmp_path, text)
    assert values(config) == expected
    assert from_text(to_text(begin_with(config, Locations(config)))) == config
    assert values(load(tmp_path, settings_text(config))) == expected


def test_three_machines_that_share_the_embedded_database_sync_their_commits(tmp_path):
    config = load(tmp_path, machines(3)).with_setting("storage.dsn", "")
    assert with_safe_defaults(config).replication.durability == "power"


def test_other_clusters_have_backups_only_with_a_destination(tmp_path):
    assert values(load(tmp_path, state="other")) == ("power", 0)
    assert values(load(tmp_path, 'backup.copy_to = "offsite:"', state="other")) == ("power", 24)
    assert values(load(tmp_path, developer=Developer())) == ("process", 0)


@pytest.mark.parametrize("text", ["", OPT_OUTS])
def test_an_upgrade_changes_no_shared_setting(tmp_path, text):
    config = load(tmp_path, text)
    assert shared_text(config) == '{"nodes": [{"gateways": ["127.0.0.1:9000"], "name": "n1"}]}'
    earlier = with_safe_defaults(replace(config, local=replace(config.local, opt_outs=None)))
    assert values(earlier) == ("process", 0)
    assert not differences(earlier, on_this_host(config, earlier))


def test_the_active_number_of_machines_counts_and_not_that_of_a_stale_file(tmp_path):
    two = load(tmp_path, machines(2))
    three = load(tmp_path, machines(3))
    assert with_shared(three, shared_text(two)).replication.durability == "power"
    assert with_shared(two, shared_text(three)).replication.durability == "process"
