"""`cs-cluster reset` finds out whose tables it removes, and leaves the operator's own files alone."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from connserver.admin.host.reset import stored_id
from connserver.cli import group
from connserver.config import ClusterConfig, NodeConfig
from connserver.errors import ClusterError
from gossip.placement.node_folder import PLACEMENT_FILE, _write
from gossip.placement.placement import id_without_one

CONFIG = ClusterConfig(nodes=(NodeConfig(name="n1"), NodeConfig(name="n2")))


def test_the_id_is_found_in_both_formats(tmp_path: Path) -> None:
    """Clusters of the first release stored none; it follows from their placement."""
    assert stored_id(CONFIG, tmp_path) == ""
    (tmp_path / "n2").mkdir()
    assert stored_id(CONFIG, tmp_path) == ""
    first = {"format": 1, "cluster": "demo", "groups": [["n1"]]}
    _write(tmp_path / "n2" / PLACEMENT_FILE, first)
    assert stored_id(CONFIG, tmp_path) == id_without_one("demo", [["n1"]])
    _write(tmp_path / "n2" / PLACEMENT_FILE, {**first, "format": 2, "id": "a" * 16})
    assert stored_id(CONFIG, tmp_path) == "a" * 16


def test_with_a_damaged_placement_nothing_is_deleted(tmp_path: Path) -> None:
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / PLACEMENT_FILE).write_text("{}")
    with pytest.raises(ClusterError, match="Nothing was deleted"):
        stored_id(CONFIG, tmp_path)


def reset(file: Path, state: Path, *arguments: str, toml: str = "") -> Result:
    file.parent.mkdir(exist_ok=True)
    file.write_text(f'[cluster]\nname = "world"\n{toml}')
    return CliRunner().invoke(group, ["--cluster", str(file), "--state-dir", str(state), "reset", *arguments])


def fill(folder: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


def test_backups_and_secrets_in_the_state_folder_are_kept(tmp_path: Path) -> None:
    folder = tmp_path / "state" / "world"
    own = {"backups/monday": b"PGDMP" + bytes(900_000), "login.secret": b"0123456789abcdef" * 4}
    fill(folder, {"lock": b"", "n1/log/0": bytes(300_000), **own})
    toml = '[auth]\nprovider = "hmac"\nsecret_file = "state/world/login.secret"\n'
    asked = reset(tmp_path / "cluster.toml", folder.parent, toml=toml)
    assert f"{folder} (0.3 MB)?" in str(asked.exception)
    for _ in range(2):
        done = reset(tmp_path / "cluster.toml", folder.parent, "--yes", toml=toml)
        assert "monday was kept" in done.output, done.exception
        assert {path.relative_to(folder).as_posix() for path in folder.rglob("*")} == {"backups", *own}


def test_a_game_in_a_folder_with_the_clusters_name_is_not_deleted(tmp_path: Path) -> None:
    fill(tmp_path / "world", {"lock": b"", "plugin/main.py": b"pass"})
    done = reset(tmp_path / "world" / "cluster.toml", tmp_path, "--yes")
    assert "contains cluster.toml" in str(done.exception)
    assert (tmp_path / "world" / "plugin" / "main.py").exists()


def test_a_copy_of_a_game_cannot_delete_the_originals_data(tmp_path: Path) -> None:
    original = tmp_path / "game" / "cluster.toml"
    fill(original.parent, {"cluster.toml": b""})
    fill(tmp_path / "world", {"lock": b"", "started-with": bytes(original)})
    done = reset(tmp_path / "cluster.toml", tmp_path, "--yes")
    assert f"belongs to {original}" in str(done.exception)
    assert reset(original, tmp_path, "--yes").exit_code == 0


def test_a_folder_in_which_no_cluster_has_run_is_not_deleted(tmp_path: Path) -> None:
    fill(tmp_path / "world", {"map.png": b"a map"})
    done = reset(tmp_path / "cluster.toml", tmp_path, "--yes")
    assert "no cluster has run in" in str(done.exception) and (tmp_path / "world" / "map.png").exists()
