"""The lock of a state directory: it has one holder, which the error names; folders of other users are
refused."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from connserver import system
from connserver.cli import group
from connserver.errors import StorageError
from connserver.storage.lock import LOCK_FILE, StateLock, is_locked


def test_a_second_lock_is_refused_and_names_the_holder(tmp_path: Path) -> None:
    with StateLock(tmp_path / "state") as first:
        assert first.held
        with pytest.raises(StorageError) as refused:
            StateLock(tmp_path / "state").acquire()
    assert f"a cluster is already running in this state directory (pid {os.getpid()})" in str(refused.value)
    assert str(tmp_path / "state") in str(refused.value)


def test_a_released_lock_can_be_taken_again_and_has_no_pid(tmp_path: Path) -> None:
    lock = StateLock(tmp_path)
    lock.acquire()
    assert (tmp_path / LOCK_FILE).read_text().strip() == str(os.getpid())
    assert lock.acquire() is lock, "the second call does nothing"
    lock.release()
    lock.release()
    assert not lock.held
    assert (tmp_path / LOCK_FILE).read_text().strip() == ""
    with StateLock(tmp_path):
        pass


@pytest.mark.posix("on Windows, a deleted file can keep its name until it is closed")
def test_a_folder_that_was_deleted_or_replaced_is_noticed(tmp_path: Path) -> None:
    with StateLock(tmp_path) as lock:
        assert lock.in_place
        (tmp_path / LOCK_FILE).unlink()
        assert not lock.in_place
        (tmp_path / LOCK_FILE).touch()
        assert not lock.in_place


def test_the_pid_of_an_earlier_holder_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / LOCK_FILE).write_text("1\nsomething longer than a pid\n")
    with StateLock(tmp_path):
        assert (tmp_path / LOCK_FILE).read_text().strip() == str(os.getpid())


@pytest.mark.posix("creating symbolic links is a privilege on Windows")
def test_a_lock_file_that_is_a_link_is_refused(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("precious")
    state = tmp_path / "state"
    state.mkdir()
    (state / LOCK_FILE).symlink_to(victim)
    with pytest.raises(StorageError, match="cannot be used"):
        StateLock(state).acquire()
    assert victim.read_text() == "precious"


def test_a_folder_that_cannot_be_created_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError, match="choose another state_dir"):
        StateLock(tmp_path / "file" / "state").acquire()


def test_other_users_cannot_list_the_folder(tmp_path: Path) -> None:
    with StateLock(tmp_path / "state") as lock:
        mode = system.file_mode(lock.path)
    assert mode == (0o711 if system.is_root() else 0o700)


@pytest.mark.skipif(not system.is_root(), reason="only root can give a folder away")
def test_a_folder_of_another_user_is_refused(tmp_path: Path) -> None:
    state = tmp_path / "state"
    state.mkdir()
    os.chown(state, 12345, 12345)
    with pytest.raises(StorageError, match="belongs to uid 12345"):
        StateLock(state).acquire()


def test_root_stops_only_what_runs_also_in_a_folder_of_another_account(tmp_path: Path) -> None:
    """A service has an account of its own."""
    if not system.is_root():
        pytest.skip("only root can give files away")
    file, folder = tmp_path / "cluster.toml", tmp_path / "demo"
    file.write_text('[cluster]\nname = "demo"\n[[nodes]]\nname = "n1"\n')
    with StateLock(folder):
        for path in (folder, folder / LOCK_FILE):
            os.chown(path, 1, 1)
        assert is_locked(folder / LOCK_FILE)
    done = CliRunner().invoke(group, ["--cluster", str(file), "--state-dir", str(tmp_path), "down"])
    assert (done.exit_code, done.output) == (0, "demo is not running on this host.\n"), done.exception


@pytest.mark.posix("Windows has no groups")
def test_the_permissions_that_fs_group_adds_are_taken_back(tmp_path: Path) -> None:
    state = tmp_path / "state"
    modes = {
        "storage/": 0o711,
        "storage/pg/": 0o700,
        "storage/pg/key.pem": 0o600,
        "a.secret": 0o600,
        "x": 0o755,
    }
    state.mkdir()
    for name, mode in {"": 0o700, **modes}.items():
        (state / name).mkdir() if name.endswith("/") else (state / name).touch()
        (state / name).chmod(mode | (0o2770 if (state / name).is_dir() else 0o660))
    (outside := tmp_path / "outside").touch()
    outside.chmod(0o660)
    (state / "link").symlink_to(outside)
    with StateLock(state):
        assert {name: system.file_mode(state / name) for name in modes} == modes
    assert system.file_mode(outside) == 0o660
