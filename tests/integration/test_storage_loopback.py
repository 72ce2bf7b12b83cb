"""The embedded PostgreSQL without Unix sockets, as on Windows. These tests run on every system."""

from __future__ import annotations

import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import psycopg
import pytest

from connserver import system
from connserver.admin.backup.loading import load_as_it_is
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.write import dump_database
from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.admin.operations import ignore
from connserver.config import ClusterConfig, ReplicationConfig, StorageConfig
from connserver.errors import StorageError
from connserver.storage import loopback
from connserver.storage.connection import Bounds, connect, connection_options
from connserver.storage.downloads import MAJOR
from connserver.storage.dump_programs import programs_for_server
from connserver.storage.embedded import USER, EmbeddedPostgres, Stage
from connserver.storage.lock import StateLock
from connserver.storage.ownership import drop_tables
from connserver.storage.schema import ensure_schema

pytestmark = pytest.mark.integration

OWNER = """
import sys
from pathlib import Path
from connserver.storage.embedded import EmbeddedPostgres, StateLock
with StateLock(Path(sys.argv[1])) as lock:
    server = EmbeddedPostgres(lock.path, lock=lock)
    server.start()
    print(server.pid, flush=True)
    sys.stdin.read()
"""


@pytest.fixture(scope="module")
def shared_server() -> Iterator[EmbeddedPostgres]:
    with tempfile.TemporaryDirectory(prefix="Zoë, 日本 @ ") as folder, pytest.MonkeyPatch.context() as patch:
        patch.setattr(system, "HAS_UNIX_SOCKETS", False)
        with StateLock(Path(folder)) as lock:
            server = EmbeddedPostgres(lock.path, lock=lock)
            yield server
            server.stop()


@pytest.fixture
def server(shared_server: EmbeddedPostgres) -> EmbeddedPostgres:
    if not shared_server.alive:
        shared_server.start(600)
    return shared_server


def setting(dsn: str, name: str) -> str:
    with connect(dsn, "test", Bounds()) as connection:
        ((value,),) = connection.execute("SELECT current_setting(%s)", (name,))
    return str(value)


def test_only_a_private_password_gives_access(server: EmbeddedPostgres) -> None:
    assert setting(server.dsn, "listen_addresses") == "127.0.0.1"
    options = connection_options(server.dsn)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(host="127.0.0.1", port=options["port"], user=USER, password="guess")
    password = str(options["password"])
    assert password not in server.dsn
    assert not system.file_mode(server.state / "sockets" / "address") & 0o077
    server.stop(60)
    assert server.exit_status == 0
    files = [path for path in server.state.rglob("*") if path.is_file()]
    (holder,) = [path for path in files if password.encode() in path.read_bytes()]
    assert not system.file_mode(holder) & 0o077
    with pytest.raises(StorageError, match="the embedded server is not running"):
        setting(server.dsn, "port")


def test_the_dsn_survives_a_kill_and_a_taken_port(
    server: EmbeddedPostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    dsn = server.dsn
    assert server.pid is not None
    system.kill_process(server.pid)
    server.wait_for_exit()
    assert server.poll() is Stage.EXITED
    with socket.create_server(("127.0.0.1", 0)) as other:
        ports, choose = [other.getsockname()[1]], loopback.choose_port
        monkeypatch.setattr(loopback, "choose_port", lambda: ports.pop() if ports else choose())
        server.start(600)
        assert int(setting(dsn, "port")) != other.getsockname()[1]


def test_another_program_on_the_port_gets_no_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "HAS_UNIX_SOCKETS", False)
    (sockets := tmp_path / "sockets").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as other, ThreadPoolExecutor() as pool:
        other.settimeout(60)
        loopback.publish(sockets, other.getsockname()[1], "secret")
        attempt = pool.submit(setting, f"host='{sockets.as_posix()}' user={USER}", "port")
        with other.accept()[0] as client:
            client.recv(1000)
            client.sendall(b"R\0\0\0\x08\0\0\0\x03")  # AuthenticationCleartextPassword
            assert b"secret" not in client.recv(1000)
        assert "cleartext password" in str(attempt.exception())


@pytest.mark.windows("job objects; test_storage_embedded.py covers the other systems")
def test_killing_the_owner_leaves_no_process(server: EmbeddedPostgres) -> None:
    server.stop(60)
    server._lock.release()
    command = [sys.executable, "-c", OWNER, str(server.state)]
    with system.start_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        postmaster = psutil.Process(int(owner.stdout.readline()))
        children = postmaster.children()
        owner.kill()
    assert children
    assert psutil.wait_procs([postmaster, *children], 60)[1] == []
    server._lock.acquire()


def test_a_backup_keeps_line_ends_and_non_ascii_names(server: EmbeddedPostgres) -> None:
    dsn, file = f"{server.dsn} options=-csearch_path=größe", server.state / "é 日本.backup"
    row = (7, "a\r\nb\n\x1a日", 1, bytes(range(256)))
    with connect(dsn, "test", Bounds()) as connection:
        connection.execute("CREATE SCHEMA größe")
        ensure_schema(dsn, "demo", 1)
        connection.execute("INSERT INTO objects VALUES (%s, %s, %s, %s)", row)
        with file.open("wb") as stream:
            dump_database(programs_for_server(MAJOR, server.state, ignore), dsn, stream)
        drop_tables(connection)
        load_as_it_is(dsn, open_backup(file, server.state, "demo", ignore))
        assert connection.execute("SELECT oid, kind, schema, data FROM objects").fetchall() == [row]


def test_check_names_a_server_that_does_not_sync(
    server: EmbeddedPostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage = StorageConfig(dsn=server.dsn)
    config = ClusterConfig(storage=storage, replication=ReplicationConfig(durability="power"))
    assert storage_problem(config) == ("", "")
    server.stop(60)
    monkeypatch.setitem(server.settings, "fsync", "off")
    server.start(600)
    assert "set fsync = on" in storage_problem(config).note
    assert storage_problem(config.with_setting("replication.durability", "process")) == ("", "")
    server.stop(60)
