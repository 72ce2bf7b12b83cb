"""Backups go only to the server that was there at set-up. rclone itself serves SFTP on loopback."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from connserver import system
from connserver.admin.backup.job.rclone_server import RcloneServer
from connserver.admin.backup.rclone import find_rclone
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.backup.repository import open_repository
from connserver.admin.host.checks.prerequisites import copy_problem
from connserver.cli import group
from connserver.config import BackupConfig, ClusterConfig, LocalConfig
from connserver.errors import ClusterError

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not (shutil.which("rclone") and shutil.which("ssh-keyscan")), reason="needs both"),
]


class Game:
    """A game whose remote `offsite` wraps the SFTP remote `my-box`, which has no pinned key."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        self.file = folder / "rclone.secret"
        self.file.write_text(
            "[offsite]\ntype = alias\nremote = my-box:\n[my-box]\ntype = sftp\nhost = 127.0.0.1\n"
            f"port = {self.port}\nkey_file = login\nshell_type = none\n"
        )
        self.create_key("login")
        (folder / "new").write_text("game data")
        self.config = ClusterConfig(
            file=folder / "cluster.toml",
            backup=BackupConfig(copy_to="offsite:", rclone_config_file=self.file),
            local=LocalConfig(state_dir=folder / "state", runs_as="production"),
        )
        (folder / "state" / self.config.cluster.name).mkdir(parents=True)
        self.remote = RemoteCopy(self.config.backup, folder, self.config)

    def create_key(self, name: str, kind: str = "ed25519") -> None:
        subprocess.run(["ssh-keygen", "-q", "-t", kind, "-N", "", "-f", self.folder / name], check=True)

    @contextmanager
    def server(self, name: str, kind: str = "ed25519") -> Iterator[Path]:
        """Serve a new directory with a new host key, which is in the file `name`.pub."""
        self.create_key(name, kind)
        (disk := self.folder / f"{name}-disk").mkdir()
        command = [find_rclone(), "serve", "sftp", disk, f"--addr=127.0.0.1:{self.port}", f"--key={name}"]
        command += ["--authorized-keys=login.pub", "--config="]
        with subprocess.Popen(command, cwd=self.folder, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert any("listening" in line for line in process.stderr or ())
                yield disk
            finally:
                process.kill()


@pytest.fixture
def game(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Game:
    monkeypatch.setattr(system, "user_cache_directory", lambda: tmp_path / "cache")
    return Game(tmp_path)


@pytest.mark.parametrize(("is_writable", "kind"), [(True, "ed25519"), (False, "rsa")])
def test_the_first_key_is_pinned_and_another_is_refused(
    game: Game, monkeypatch: pytest.MonkeyPatch, is_writable: bool, kind: str
) -> None:
    if not is_writable:
        access = os.access
        monkeypatch.setattr(os, "access", lambda path, mode: path != game.file and access(path, mode))
    with game.server("first", kind) as disk:
        game.remote.upload(["new"], game.folder)
    assert (disk / "new").exists()
    assert ("host_key = ssh-" in game.file.read_text()) == is_writable
    with game.server("second") as disk, closing(RcloneServer(game.remote)) as steps:
        with pytest.raises(ClusterError, match=r"another host key.*set host_key"):
            game.remote.upload(["new"], game.folder)
        with pytest.raises(ClusterError, match="another host key"):
            steps.upload("new", game.folder)
        assert not [*disk.iterdir()]
        lines = [line for line in game.file.read_text().splitlines() if line and "host_key" not in line]
        game.file.write_text("\n".join([*lines, f"host_key = {(game.folder / 'second.pub').read_text()}"]))
        steps.upload("new", game.folder)


def test_a_fresh_machine_reads_only_from_a_pinned_server(game: Game) -> None:
    with game.server("first"):
        with pytest.raises(ClusterError, match="add the line: host_key = ssh-ed25519 AAAA") as refusal:
            open_repository("offsite:", game.config).catalog()
        game.file.write_text(game.file.read_text() + str(refusal.value).partition("line: ")[2])
        assert open_repository("offsite:", game.config).catalog().fulls == []


def test_configuring_a_remote_pins_its_key(game: Game) -> None:
    words = ["rclone", "config", "update", "my-box", "user", "ann", "--config", str(game.file)]
    with game.server("first"):
        assert CliRunner().invoke(group, words).exit_code == 0
    assert (game.folder / "first.pub").read_text().split()[1] in game.file.read_text()


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ("type = ftp", "explicit_tls = true"),
        ("type = ftp\ntls = false", ""),
        ("type = ftp\nexplicit_tls = true", ""),
        ("type = sftp", ""),
        ("type = sftp\nsocks_proxy = 127.0.0.1:1", "host_key = "),
        ("type = sftp\nsocks_proxy = 127.0.0.1:1\nknown_hosts_file = hosts", ""),
    ],
)
def test_a_check_finds_a_remote_that_the_job_would_refuse(game: Game, options: str, remedy: str) -> None:
    game.file.write_text(f'[offsite]\ntype = union\nupstreams = /mnt "my box:a b"\n[my box]\n{options}\n')
    fault = copy_problem(game.config).fault
    assert remedy in fault and bool(fault) == bool(remedy)
