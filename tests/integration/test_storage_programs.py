"""PostgreSQL's binaries are found, or downloaded to a folder from which every account can run them."""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
import stat
import subprocess
import sysconfig
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import psycopg
import pytest

from connserver.admin.backup.rclone import find_rclone, is_outdated
from connserver.errors import StorageError
from connserver.storage import programs
from connserver.storage.account import current_account, own_account
from connserver.storage.conda import fetch
from connserver.storage.downloads import POSTGRESQL, RCLONE
from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock
from connserver.storage.programs import find_programs

pytestmark = pytest.mark.integration

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root starts it under another account")


class Machine:
    """A machine without PostgreSQL: an empty Python environment and state directory, and a new home."""

    def __init__(self, folder: Path) -> None:
        self.environment = folder / "environment"
        self.state = folder / "state"
        self.home = folder / "home"
        self.said: list[str] = []
        for path in (self.environment, self.state, self.home):
            path.mkdir()

    def find(self) -> Path:
        """What `find_programs` returns."""
        return find_programs(own_account(), self.state, self.said.append)


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    folder = Path(tempfile.mkdtemp(prefix="connserver-programs-"))
    folder.chmod(0o755)
    created = Machine(folder)
    monkeypatch.setattr(programs, "_installed_folders", list)
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(created.environment))
    yield created
    shutil.rmtree(folder)


def test_missing_programs_are_fetched_once(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user's cache is empty, as on first use."""
    monkeypatch.setenv("HOME", str(machine.home))
    folder = machine.find()
    assert folder.is_relative_to(machine.environment)
    assert machine.said[0] == "fetching PostgreSQL 18 (first start only)"
    assert machine.said[-1].endswith(" MB (first start only)")
    assert [path.name for path in folder.parent.parent.iterdir()] == [folder.parent.name], "nothing is left"
    open_to_groups = [
        path for path in folder.rglob("*") if path.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    ]
    assert open_to_groups == []
    machine.said.clear()
    assert (machine.find(), machine.said) == (folder, [])

    with StateLock(machine.state) as lock:
        server = EmbeddedPostgres(machine.state, lock=lock)
        try:
            with psycopg.connect(server.start()) as connection:
                zone = "SELECT timestamptz '2026-07-01 12:00Z' AT TIME ZONE 'Europe/Berlin'"
                assert str(connection.execute(zone).fetchone()[0]) == "2026-07-01 14:00:00"  # type: ignore[index]
        finally:
            server.stop()


def test_programs_are_fetched_again_after_the_environment_has_moved(machine: Machine) -> None:
    machine.find()
    machine.environment = machine.environment.rename(machine.environment.with_name("moved"))
    with StateLock(machine.state) as lock:
        server = EmbeddedPostgres(machine.state, lock=lock)
        try:
            psycopg.connect(server.start()).close()
        finally:
            server.stop()


@as_root
def test_programs_in_a_private_folder_are_not_used(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """For example below /root, which PostgreSQL's account cannot reach. There is no home folder, either."""
    monkeypatch.setenv("HOME", "/nonexistent")
    machine.environment.chmod(0o700)
    (machine.state / "programs-18.6.3").mkdir()  # of an earlier version
    with StateLock(machine.state) as lock:
        server = EmbeddedPostgres(machine.state, lock=lock)
        try:
            server.start()
            assert server.pid is not None
            (fetched,) = machine.state.glob("programs-*")
            assert Path(psutil.Process(server.pid).exe()).is_relative_to(fetched)
        finally:
            server.stop()
    assert stat.S_IMODE(machine.environment.stat().st_mode) == 0o700, "nothing was opened for it"

    assert machine.find() == fetched / "bin"
    assert find_programs(current_account(), machine.state) == fetched / "bin", "for the commands of root"
    os.chown(fetched, 12_345, 12_345)  # root does not run what another account can change
    with pytest.raises(StorageError, match="belongs to another user"):
        machine.find()


def test_an_installed_postgresql_of_the_right_version_is_preferred(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    account = own_account()
    folder = Path(tempfile.mkdtemp(prefix="connserver-installed-"))
    folder.chmod(0o755)
    program = folder / "postgres"
    program.write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 18.1 (Debian)'\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(folder))
    try:
        assert find_programs(account, tmp_path) == folder
        program.write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 17.9'\n")
        assert find_programs(account, tmp_path) != folder
    finally:
        shutil.rmtree(folder)


def test_without_a_network_the_error_explains_the_remedy(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(machine.home))
    with socket.socket() as closed:  # it does not listen
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{closed.getsockname()[1]}")
        with pytest.raises(StorageError, match=r"fetched from conda-forge: .*is postgresql-18 on Debian"):
            machine.find()
    assert not list(machine.environment.glob("lib/connserver/*"))


def test_concurrent_downloads_of_rclone_follow_an_interrupted_one(machine, monkeypatch):
    monkeypatch.setenv("PATH", "")
    target = RCLONE.environment_folder()
    (target.with_name("rclone-unfinished") / "bin/rclone").mkdir(parents=True)
    with ThreadPoolExecutor() as pool:
        (program,) = set(pool.map(find_rclone, [None, None]))
    assert own_account().run([program, "version"]).returncode == 0
    assert not is_outdated(program)
    assert [*target.parent.iterdir()] == [target]


def test_a_download_that_gets_no_answer_ends(machine, monkeypatch):
    monkeypatch.setenv("HOME", str(machine.home))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{silent.getsockname()[1]}")
        assert RCLONE.fetch(machine.state / "rclone", machine.said.append, 0.5) == "no answer within 0.5 s"
    assert not [*machine.state.iterdir()]


def test_a_package_with_the_wrong_hash_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    lock = "".join(f"{line[:-64]}{'0' * 64}\n" for line in POSTGRESQL.lock.read_text().splitlines())
    with pytest.raises(Exception, match="hash mismatch"):
        asyncio.run(fetch(POSTGRESQL.spec, tmp_path / "a", tmp_path / "b", title="", lock=lock))


def test_an_architecture_missing_from_the_lock_gets_the_newest_packages(tmp_path: Path) -> None:
    asyncio.run(fetch(POSTGRESQL.spec, tmp_path / "a", tmp_path / "a", title="", lock=""))
    version = subprocess.run(
        [tmp_path / "a/bin/postgres", "-V"], capture_output=True, text=True, check=True
    ).stdout
    assert version.startswith("postgres (PostgreSQL) 18.")
