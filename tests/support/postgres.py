"""A PostgreSQL server for tests: the embedded one, or the installation that `--postgres` names."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from connserver.storage.account import own_account
from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock
from tests.support.shared import give_database

OWNER = "game"
"""The role that owns the tests' databases. As with a hosting provider, it is not a superuser."""


class InstalledPostgres(EmbeddedPostgres):
    """Runs the programs in a given directory, whatever their version."""

    def __init__(self, state: Path, programs: Path, *, lock: StateLock) -> None:
        super().__init__(state, {"fsync": "off"}, lock=lock)  # each DROP DATABASE is a checkpoint
        del self.settings["io_method"]  # new in PostgreSQL 18
        self._installed = programs

    def install(self, on_progress: Callable[[str], None]) -> None:
        self._account, self._programs = own_account(), self._installed


@contextmanager
def running_server(config: pytest.Config) -> Iterator[EmbeddedPostgres]:
    """Start a new server that has the role OWNER."""
    # Not pytest's own folder: that is private, and root's server runs under another account.
    state = Path(tempfile.mkdtemp(prefix="connserver-test-"))
    programs = config.getoption("postgres")
    if programs is None:
        give_database(state)
    with StateLock(state) as lock:
        server = (
            InstalledPostgres(state, programs, lock=lock) if programs else EmbeddedPostgres(state, lock=lock)
        )
        try:
            with psycopg.connect(server.start(), autocommit=True) as connection:
                connection.execute(f"CREATE ROLE {OWNER} LOGIN CREATEDB")
            yield server
        finally:
            server.stop()
    shutil.rmtree(state)


def as_owner(dsn: str) -> str:
    """Hand a database over to OWNER, and return that role's DSN."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(f"ALTER DATABASE {connection.info.dbname} OWNER TO {OWNER}")
    return make_conninfo(dsn, user=OWNER)
