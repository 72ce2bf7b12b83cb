"""Commands replace only the files that they wrote, and leave the old content if they fail."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from connserver import system
from connserver.admin.host import service
from connserver.admin.output_files import save, write_errors
from connserver.cli import gateway, group
from connserver.cli.development.new import write_folder
from connserver.cli.find import load
from connserver.errors import ClusterError, PluginLoadError
from connserver.native.build import build_plugin
from connserver.supervisor.interface.added_gateways import read_added
from connserver.util.files import replacing
from tests.support.admin import FakeAdmin
from tests.support.status import cluster_status, process_status


def test_a_replacement_is_private_while_it_is_written_and_gone_if_that_fails(tmp_path: Path) -> None:
    file = tmp_path / "world.backup"
    file.write_text("old")
    with (
        pytest.raises(ClusterError, match=r"world\.backup cannot be written"),
        write_errors(file),
        replacing(file) as stream,
    ):
        stream.write(b"new")
        assert [system.file_mode(path) for path in tmp_path.iterdir() if path != file] == [0o600]
        raise OSError(errno.ENOSPC, "No space left on device")
    assert list(tmp_path.iterdir()) == [file] and file.read_text() == "old"


def test_temporary_files_of_killed_commands_are_removed_and_those_in_use_are_not(tmp_path: Path) -> None:
    file = tmp_path / "[a].backup"
    (tmp_path / ".[a].backup.0.unfinished").write_text("abandoned")
    with replacing(file) as slow:
        slow.write(b"slow")
        slow.flush()
        with replacing(file) as fast:
            fast.write(b"fast")
    assert list(tmp_path.iterdir()) == [file] and file.read_text() == "slow"


@pytest.mark.parametrize("is_mounted", [False, True])
@pytest.mark.posix("creating symbolic links is a privilege on Windows")
def test_saving_keeps_links_and_the_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_mounted: bool
) -> None:
    file, link = tmp_path / "shared.toml", tmp_path / "cluster.toml"
    file.write_text("the old content")
    file.chmod(0o640)
    link.symlink_to(file)
    if is_mounted:
        monkeypatch.setattr(os, "replace", Mock(side_effect=OSError(errno.EBUSY, "Device busy")))
    save(link, b"new")
    assert link.is_symlink() and file.read_text() == "new" and file.stat().st_mode & 0o777 == 0o640
    assert {*tmp_path.iterdir()} == {file, link}


def test_types_replaces_only_generated_files(tmp_path: Path) -> None:
    (tmp_path / "cluster.toml").touch()
    generated = [tmp_path / name for name in ("types.d.ts", "game_types.py", "game.gd", "Game.cs")]
    source = tmp_path / "main.py"
    source.write_text("print('my game')")
    words = ["--cluster", str(tmp_path / "cluster.toml"), "types", *map(str, generated)]
    refused = CliRunner().invoke(group, [*words, str(source)])
    assert "main.py exists and was not written by `cs-cluster types`" in str(refused.exception)
    assert source.read_text() == "print('my game')" and not any(file.exists() for file in generated)
    for _ in range(2):
        assert CliRunner().invoke(group, words).exception is None


@pytest.mark.posix("bench")
def test_bench_refuses_to_overwrite_a_page_before_it_runs(tmp_path: Path) -> None:
    page = tmp_path / "index.html"
    page.write_text("<h1>My game</h1>")
    words = ["--cluster", str(tmp_path / "missing.toml"), "bench", "--chart", str(page)]
    assert "was not written by `cs-cluster bench`" in str(CliRunner().invoke(group, words).exception)


@pytest.mark.linux("C++ plugins")
def test_a_build_does_not_overwrite_a_source(tmp_path: Path) -> None:
    (tmp_path / "world.cpp").write_text("int answer = 42;\n")
    with pytest.raises(PluginLoadError, match="building would overwrite it"):
        build_plugin(tmp_path, "world.cpp")


def test_a_game_that_cannot_be_created_leaves_no_folder(tmp_path: Path) -> None:
    def write(folder: Path) -> list[Path]:
        folder.mkdir()
        raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(ClusterError, match="No space left"):
        write_folder(str(tmp_path / "meadow"), "GAME", write)
    assert not list(tmp_path.iterdir())


def test_a_gateway_that_does_not_start_is_not_remembered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "cluster.toml").touch()

    class Cluster(FakeAdmin):
        def answer(self, command: str, arguments: dict[str, Any]) -> object:
            return cluster_status(
                processes=[process_status("gw-n1-9001", state="failed", reason="address in use")]
            )

    monkeypatch.setattr(gateway, "admin", lambda context: Cluster(load(context)))
    monkeypatch.setattr("connserver.admin.nodes.gateways.listens", lambda endpoint: True)
    words = ["--cluster", str(tmp_path / "cluster.toml"), "--state-dir", str(tmp_path), "gateway", "add"]
    done = CliRunner().invoke(group, [*words, "--listen", "127.0.0.1:9001"])
    assert "was not added: address in use" in str(done.exception)
    assert not read_added(tmp_path / "demo")


@pytest.mark.linux("systemd")
def test_a_handwritten_unit_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unit = tmp_path / "units" / "connserver-demo.service"
    unit.parent.mkdir()
    unit.write_text("[Service]\nNice=-5\n")
    (tmp_path / "cluster.toml").write_text('backup.copy_to = ""')
    monkeypatch.setattr(service, "unit_file", lambda config, for_user: unit)
    monkeypatch.setattr(service, "BOOTED", tmp_path / "no systemd")
    words = ["--cluster", str(tmp_path / "cluster.toml"), "--state-dir", str(tmp_path / "state"), "service"]
    for action in ("install", "install", "remove"):
        assert CliRunner().invoke(group, [*words, action, "--user"]).exception is None
    (saved,) = unit.parent.iterdir()
    assert (saved.name, saved.read_text()) == (f"{unit.name}.saved-1", "[Service]\nNice=-5\n")
