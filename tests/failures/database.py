"""The PostgreSQL server of a test cluster, which tests can kill and suspend."""

from __future__ import annotations

import contextlib
from pathlib import Path

import psutil
import psycopg
from psycopg.conninfo import make_conninfo

from connserver.storage.embedded import PORT, EmbeddedPostgres
from connserver.storage.lock import StateLock
from tests.support.shared import give_database


class _NetworkPostgres(EmbeddedPostgres):
    """Also listens at `address`, if there is one, and trusts the test's private network there."""

    address = ""

    def _choose_address(self) -> dict[str, str]:
        if self.address:
            (self._data / "pg_hba.conf").write_text("local all all trust\nhost all all samenet trust\n")
        return super()._choose_address() | ({"listen_addresses": self.address} if self.address else {})


class Database:
    """A PostgreSQL server in a folder. Use it only in the main thread: the server ends with its parent
    thread."""

    port = PORT

    def __init__(self, folder: Path, address: str = "") -> None:
        self._lock = StateLock(folder).acquire()
        give_database(folder)
        self._server = _NetworkPostgres(folder, lock=self._lock)
        self._server.address = address
        dsn = self._server.start()
        self.dsn = make_conninfo(dsn, host=address, sslmode="disable") if address else dsn
        self._frozen: list[psutil.Process] = []

    def kill(self) -> None:
        """Kill the server and its child processes with SIGKILL."""
        assert self._server.pid is not None
        root = psutil.Process(self._server.pid)
        processes = [*root.children(recursive=True), root]
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(processes, 10)

    def start(self) -> None:
        """Start it again after `kill`."""
        self._server.poll()
        self._server.start()

    def freeze(self) -> None:
        """Suspend the server: the kernel still accepts connections, but no reply comes."""
        assert self._server.pid is not None
        root = psutil.Process(self._server.pid)
        self._frozen = [root, *root.children(recursive=True)]
        for process in self._frozen:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.suspend()

    def thaw(self) -> None:
        """Resume the server after `freeze`."""
        for process in self._frozen:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()
        self._frozen = []

    def answers(self) -> bool:
        """Whether the server answers a query."""
        try:
            with psycopg.connect(self.dsn, connect_timeout=2) as connection:
                connection.execute("SELECT 1")
        except psycopg.Error:
            return False
        return True

    def empty(self) -> None:
        """Delete all tables."""
        with psycopg.connect(self.dsn) as connection:
            connection.execute("DROP SCHEMA public CASCADE")
            connection.execute("CREATE SCHEMA public")

    def rounds(self) -> tuple[int, int]:
        """The cluster's current round, and the last round that the `objects` table reflects."""
        with psycopg.connect(self.dsn) as connection:
            row = connection.execute("SELECT round, complete FROM cluster").fetchone()
        assert row is not None
        return row[0], row[1]

    def close(self) -> None:
        """Stop the server."""
        self.thaw()
        self._server.stop()
        self._lock.release()
