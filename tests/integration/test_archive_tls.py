"""Connecting to PostgreSQL over TLS, as managed databases require. A relay terminates TLS in front of it."""

from __future__ import annotations

import select
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from connserver.admin.backup.write import dump_database
from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.config import ClusterConfig, LocalConfig, StorageConfig
from connserver.errors import StorageError
from connserver.storage.connection import Bounds, connect, use_system_certificates
from connserver.storage.dump_programs import programs_for_server
from connserver.storage.schema import ensure_schema

pytestmark = pytest.mark.integration
SSL_REQUEST = bytes.fromhex("0000000804d2162f")


def serve(listener: socket.socket, context: ssl.SSLContext, path: str) -> None:
    """Connect clients that ask for TLS to the server's socket, until `listener` is closed."""
    while True:
        try:
            client = listener.accept()[0]
        except OSError:
            return
        try:
            assert client.recv(len(SSL_REQUEST), socket.MSG_WAITALL) == SSL_REQUEST
            client.sendall(b"S")
            inside = context.wrap_socket(client, server_side=True)
        except OSError:  # it does not trust the certificate
            client.close()
            continue
        threading.Thread(target=forward, args=(inside, path), daemon=True).start()


def forward(client: ssl.SSLSocket, path: str) -> None:
    """Connect a client to the server's socket."""
    with client, socket.socket(socket.AF_UNIX) as server, suppress(OSError):
        server.connect(path)
        relay(client, server)


def relay(client: ssl.SSLSocket, server: socket.socket) -> None:
    """Forward data until either end closes the connection."""
    while True:
        ready = [client] if client.pending() else select.select([client, server], [], [])[0]
        for source in ready:
            data = source.recv(65_536)
            if not data:
                return
            (server if source is client else client).sendall(data)


@pytest.fixture
def managed(postgres: str, tmp_path: Path) -> Iterator[str]:
    """The DSN of the server behind the relay. `cert` is the CA that signed its certificate."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=x"
    named = "-addext subjectAltName=IP:127.0.0.1,DNS:db.test -keyout key -out cert"
    subprocess.run([*command.split(), *named.split()], check=True, capture_output=True, cwd=tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    info = conninfo_to_dict(postgres)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        path = f"{info['host']}/.s.PGSQL.{info['port']}"
        thread = threading.Thread(target=serve, args=(listener, context, path))
        thread.start()
        yield make_conninfo(postgres, host="127.0.0.1", port=listener.getsockname()[1], sslrootcert="system")
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def test_system_certificate_authorities_are_trusted(
    managed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python's OpenSSL locates them, because the one bundled with psycopg searches a folder that does not
    exist.
    """
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, "")  # so that it is restored
        monkeypatch.delenv(name)
    with pytest.raises(StorageError, match="certificate verify failed"):
        connect(managed, "test", Bounds())
    names = ssl.get_default_verify_paths()
    paths: Any = SimpleNamespace(**{**names._asdict(), "cafile": str(tmp_path / "cert"), "capath": None})
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    use_system_certificates()
    with connect(managed, "test", Bounds()) as connection:
        assert connection.pgconn.ssl_in_use
        assert connection.execute("SELECT 1").fetchone() == (1,)


@pytest.fixture
def remote(managed: str) -> str:
    """A DSN without options for TLS, whose host seems to be another machine."""
    options = conninfo_to_dict(managed) | {"host": "db.test", "hostaddr": "127.0.0.1"}
    del options["sslrootcert"]
    return make_conninfo("", **options)


def test_another_machine_must_prove_its_identity(remote: str, tmp_path: Path) -> None:
    config = ClusterConfig(storage=StorageConfig(dsn=remote), local=LocalConfig(state_dir=tmp_path))
    assert "add sslrootcert=" in storage_problem(config).fault
    trusting = make_conninfo(remote, sslrootcert=str(tmp_path / "cert"))
    assert not storage_problem(config, trusting).fault
    with pytest.raises(StorageError, match="does not match host name"):
        connect(make_conninfo(trusting, host="other.test"), "test", Bounds())
    for dsn in (trusting, make_conninfo(remote, sslmode="prefer")):
        connect(dsn, "test", Bounds()).close()


def test_pg_dump_uses_the_systems_authorities(
    remote: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "cert"))
    ensure_schema(remote, "demo", 1)
    with connect(remote, "test", Bounds()) as connection:
        server = connection.info.server_version // 10_000
    with (tmp_path / "dump").open("wb") as stream:
        dump_database(programs_for_server(server, tmp_path, lambda text: None), remote, stream)
