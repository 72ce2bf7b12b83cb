"""Behind PgBouncer, a machine that has lost power looks like a client that stays connected and is silent."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from psycopg.conninfo import make_conninfo

from connserver.storage.connection import connect
from connserver.storage.schema import ensure_schema
from connserver.storage.view_schemas import ViewSchemas
from partition.sql_views import maintenance
from partition.sql_views.refresh import BOUNDS
from tests.support.cluster import wait_for
from tests.support.ports import free_port, is_free

pytestmark = pytest.mark.integration

CLUSTER = "c" * 16


@pytest.fixture
def pooler(postgres: str) -> Iterator[str]:
    """The DSN of a PgBouncer with its default settings, in front of an archive."""
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("pgbouncer is not installed")
    ensure_schema(postgres, "demo", 1)
    with connect(postgres, "test", BOUNDS) as connection:
        connection.execute("UPDATE cluster SET id = %s", (CLUSTER,))
        server = connection.info
        target = f"host={server.host} port={server.port} user={server.user}"
        account = Path(server.host).stat().st_uid  # it can reach the server's socket, and is not root
    port = free_port()
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(
            f"[databases]\n* = {target}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
            "unix_socket_dir =\nauth_type = any\n"
        )
        file.flush()
        os.fchmod(file.fileno(), 0o644)
        with subprocess.Popen([program, file.name], user=account) as process:
            try:
                wait_for("PgBouncer", lambda: not is_free(port))
                yield make_conninfo(postgres, host="127.0.0.1", port=port)
            finally:
                process.kill()


class TookOver(Exception):
    """Ends a maintainer that has got the lock."""


@pytest.mark.parametrize("is_copying", [False, True], ids=["between refreshes", "during a refresh"])
def test_a_standby_takes_the_views_over_from_a_silent_machine(
    pooler: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_copying: bool
) -> None:
    assert BOUNDS.idle_ms > 1000 * maintenance.MAX_PAUSE_S
    monkeypatch.setattr(maintenance, "RETRY_S", 0.05)
    monkeypatch.setattr(maintenance, "BOUNDS", replace(BOUNDS, idle_in_transaction_ms=1_000))
    monkeypatch.setattr(maintenance, "Refresher", Mock(side_effect=TookOver))
    with closing(connect(pooler, maintenance.SESSION, replace(BOUNDS, idle_ms=2_000))) as lost:
        assert ViewSchemas.of(lost).try_lock(lost)
        if is_copying:
            lost.pgconn.exec_(b"COPY objects FROM STDIN")
        on_state = Mock(side_effect=[None] * 400)  # fails a standby that waits forever
        with pytest.raises(TookOver):
            maintenance.ViewMaintainer(pooler, tmp_path, lambda: CLUSTER, on_state).run()
