"""The check of all plugins that `deploy` makes on a copy of a group."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import msgpack
import pytest

from connserver.admin.plugins.consent import Risks
from connserver.cluster.findings import merged
from connserver.cluster.messages import Image
from connserver.config import ClusterConfig, load_cluster
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store
from partition.versions.rehearsal import Findings, Rehearser
from partition.versions.version_manager import new_version_manager
from tests.support.plugin_folders import plugin_folder

OID = 1 << 20
PET = "@plugin.kind('pet')\nclass Pet(Object):\n    gold: int = 0\n"
BOARD = "from connserver.parts import Leaderboard\nLeaderboard(plugin, 'top', places={})\n"


def game(folder: Path, name: str, path: str, source: str) -> ClusterConfig:
    plugin_folder(folder / path, name, source)
    (folder / "cluster.toml").write_text(f'[cluster]\nname = "test"\n[[plugins]]\npath = "{path}"\n')
    return load_cluster(folder / "cluster.toml")


@pytest.fixture(params=[True, False], ids=["live", "stop"])
def loads(request: pytest.FixtureRequest) -> bool:
    """Whether the running version loads in the new environment."""
    return bool(request.param)


@pytest.fixture
def rehearse(tmp_path: Path, loads: bool):
    (library := tmp_path / "library").mkdir()
    running = f"{PET}{BOARD.format(3)}import os\nos.stat({str(library)!r})"
    versions = new_version_manager(game(tmp_path / "game", "pets", "plugin", running), tmp_path / "n1", 0)
    versions.load_from(store := Store())
    versions.store_plugin_set(store, SystemObjects(store, TurnBuilder()))
    store.put(Image(OID, "pet", 1, msgpack.packb({"gold": 7})))
    store.put(Image(OID + 1, "top-board", 1, msgpack.packb({"players": ["a", "b", "c"]})))
    if not loads:
        shutil.rmtree(library)
    images = list(store)
    snapshot = Mock(
        first_partition=0, system_objects=lambda *_: images, read_into=lambda load: [load.add(images)]
    )

    def run(source: str = PET, *, places: int = 3, name: str = "pets", path: str = "plugin") -> Findings:
        config = game(tmp_path / "staged", name, path, source + BOARD.format(places))
        rehearser = Rehearser(config, tmp_path.resolve() / "game", tmp_path / "code")
        rehearser.add(0, snapshot)
        assert rehearser.findings.stored_loads == loads
        return rehearser.findings

    return run


@pytest.mark.parametrize("name", ["pets", "successor"])
def test_a_harmless_version_passes_also_as_another_plugin(rehearse, name):
    findings = rehearse(name=name)
    assert not (findings.refusal or findings.start_refusal or Risks(merged(findings.of_data)).missing_flags())


def test_a_rename_without_a_migration_needs_consent_and_a_running_game(rehearse, loads):
    findings = rehearse(PET.replace("gold", "coins"))
    assert (
        Risks(merged(findings.of_data)).missing_flags() == ["--allow-harm"]
        and bool(findings.start_refusal) != loads
    )


def test_a_deletion_needs_consent_and_a_running_game(rehearse, loads):
    findings = rehearse(places=1)
    assert (
        Risks(merged(findings.of_data)).missing_flags() == ["--yes"] and bool(findings.start_refusal) != loads
    )


def test_a_plugin_cannot_move_during_a_stop(rehearse, loads):
    assert bool(rehearse(path="elsewhere").start_refusal) != loads
