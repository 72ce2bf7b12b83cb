"""What `cs-cluster check` finds by comparing cluster.toml with the state of the last start."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from connserver.admin.host.checks.check import check_config, examine
from connserver.admin.host.checks.prerequisites import remember_file
from connserver.admin.host.checks.stored_state import state_problem
from connserver.admin.plugins.check import plugin_problem
from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.config import ClusterConfig, ClusterSection, LocalConfig, NodeConfig
from connserver.config.active_settings import InForce, NodeSettings, store_settings
from connserver.config.schema import PluginConfig
from connserver.config.shared import shared_text
from connserver.errors import ConfigError
from gossip.placement.node_folder import NodeFolder
from gossip.placement.placement import compute
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status, group_status, node_status

NAMES = ("n1", "n2", "n3")


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    """A cluster that was started with these settings and still runs."""
    made = ClusterConfig(
        file=tmp_path / "cluster.toml",
        cluster=ClusterSection(name="world", partition_groups=4),
        nodes=tuple(NodeConfig(name=name) for name in NAMES),
        local=LocalConfig(state_dir=tmp_path),
    )
    for name in NAMES:
        (tmp_path / "world" / name).mkdir(parents=True)
        folder = NodeFolder(tmp_path / "world" / name)
        folder.next_incarnation()
        folder.keep_placement(compute("world", "5" * 16, NAMES, 4))
    remember_file(made, tmp_path / "world")
    return made


def test_the_file_of_the_running_cluster_fits(config: ClusterConfig) -> None:
    assert state_problem(config) == ("", "")


def test_another_number_of_groups_is_a_fault(config: ClusterConfig) -> None:
    changed = replace(config, cluster=replace(config.cluster, partition_groups=8))
    assert "partition_groups = 8, but this cluster was started with 4" in state_problem(changed)[0]


@pytest.mark.parametrize("names", [("n1", "n2", "tokyo"), ("n1",)])
def test_a_renamed_or_missing_node_is_a_fault(config: ClusterConfig, names: tuple[str, ...]) -> None:
    changed = replace(config, nodes=tuple(NodeConfig(name=name) for name in names))
    assert "n3" in state_problem(changed)[0]


def test_an_older_file_fits_while_other_settings_are_in_force(config: ClusterConfig, tmp_path: Path) -> None:
    """Nodes were added and removed by a command on another machine."""
    old = replace(config, nodes=config.nodes[:1], local=replace(config.local, node="n1"))
    known = NodeSettings(InForce(2, shared_text(config)), file=shared_text(old))
    store_settings(tmp_path / "world" / "n1", known)
    assert state_problem(old) == ("", "")
    store_settings(tmp_path / "world" / "n1", replace(known, is_edited=True))
    assert "n3" in state_problem(old)[0], "the changed file is to count"


def test_another_name_is_noted_as_it_begins_a_new_world(config: ClusterConfig) -> None:
    changed = replace(config, cluster=replace(config.cluster, name="planet"))
    fault, note = state_problem(changed)
    assert not fault and "`name` was 'world'" in note


@pytest.mark.parametrize("level", [None, OLDEST, KNOWN])
def test_the_advice_for_a_map_works_during_an_upgrade(config: ClusterConfig, monkeypatch, level) -> None:
    module = "connserver.admin.host.checks.check"
    monkeypatch.setattr(f"{module}.plugin_problem", lambda *_, **__: "pass solid={'Rocks': True}")
    monkeypatch.setattr(f"{module}.host_level", lambda config: level)
    with pytest.raises(ConfigError, match="pass solid") as refusal:
        examine(replace(config, plugins=(PluginConfig(path=config.file.parent),)))
    assert ("collision=" in str(refusal.value)) == (level == OLDEST)


@pytest.mark.slow
def test_plugins_are_loaded_as_workers_do(config: ClusterConfig, tmp_path: Path) -> None:
    folder = tmp_path / "ring"
    folder.mkdir()
    (folder / "plugin.toml").write_text(
        'name = "ring"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (folder / "main.py").write_text('from connserver import Plugin\nplugin = Plugin("ring", version="1")\n')
    changed = replace(config, plugins=(PluginConfig(path=folder),))
    assert plugin_problem(changed) is None
    (folder / "main.py").write_text("import nothing_like_this\n")
    assert f"{folder / 'main.py'}:1: ModuleNotFoundError" in plugin_problem(changed)
    (folder / "main.py").write_text("import os\nos._exit(0)")
    assert "terminated the process: exit status 0" in plugin_problem(changed)


def test_check_finds_a_running_node_that_the_file_lacks(tmp_path: Path) -> None:
    listed = ["n1", "n2", "n3"]
    running, replicas = [*listed], [*listed]

    class Cluster(FakeAdmin):
        def answer(self, command: str, arguments: dict[str, Any]) -> object:
            return cluster_status(nodes=[*map(node_status, running)], groups=[group_status(0, replicas)])

    nodes = tuple(NodeConfig(name=name) for name in listed)
    admin = Cluster(ClusterConfig(nodes=nodes, local=LocalConfig(state_dir=tmp_path)))
    (tmp_path / admin.config.cluster.name).mkdir()
    assert check_config(admin).notes == []
    running.append("n4")
    assert check_config(admin).notes == ["`cs-cluster apply` would remove n4, which this file does not list"]
    replicas[2] = "n4"
    with pytest.raises(ConfigError, match=r"n4 has group 0, and cluster\.toml does not name it"):
        check_config(admin)
    assert examine(admin.config) == [], "an outdated file must not block an upgrade"
