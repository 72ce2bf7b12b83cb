"""PostgreSQL behind PgBouncer: only session pooling is accepted."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from unittest.mock import Mock

import psycopg
import pytest
from msgspec.structs import replace
from psycopg.conninfo import make_conninfo

from connserver.admin.backup.write import dump_database
from connserver.admin.host.checks.prerequisites import refuse_new_pooler
from connserver.admin.host.database import require_database
from connserver.admin.restore.planning import _read_present
from connserver.config import ClusterConfig, load_cluster
from connserver.errors import StorageError
from connserver.storage import pooler as probe
from connserver.storage.connection import BoundedConnection, Bounds, connect
from connserver.storage.pooler import SharedSessions
from connserver.storage.schema import ensure_schema
from connserver.storage.view_schemas import ViewSchemas
from connserver.util.files import Owner
from partition.sql_views import maintenance
from partition.sql_views.refresh import BOUNDS
from tests.support.cluster import wait_for
from tests.support.ports import free_port, is_free

pytestmark = pytest.mark.integration

CLUSTER = "c" * 16


@pytest.fixture
def pooler(postgres: str) -> Iterator[str]:
    """The DSN of a PgBouncer with its default settings, in front of an archive."""
    ensure_schema(postgres, "demo", 1)
    with connect(postgres, "test", BOUNDS) as connection:
        connection.execute("UPDATE cluster SET id = %s", (CLUSTER,))
    with pgbouncer(postgres) as dsn:
        yield dsn


@contextmanager
def pgbouncer(postgres: str, **settings: object) -> Iterator[str]:
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("pgbouncer is not installed")
    with connect(postgres, "test", BOUNDS) as connection:
        server = connection.info
        target = f"host={server.host} port={server.port} user={server.user}"
        account = Path(server.host).stat().st_uid  # it can reach the server's socket, and is not root
    port = free_port()
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(
            f"[databases]\n* = {target}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
            "unix_socket_dir =\nauth_type = any\n"
        )
        file.writelines(f"{name} = {value}\n" for name, value in settings.items())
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
    """Behind a pooler, a machine that has lost power looks like a client that stays connected."""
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


def fill_pool(dsn: str, stack: ExitStack, *, busy: int, idle: int) -> None:
    """Have the pooler open these sessions. Other clients keep the busy ones until the stack ends."""
    clients = [stack.enter_context(closing(psycopg.connect(dsn))) for _ in range(busy + idle)]
    for client in clients:
        client.execute("SELECT")
    for client in clients[busy:]:
        client.commit()
        client.close()


@pytest.mark.parametrize("mode", ["session", "transaction"])
@pytest.mark.parametrize(
    ("size", "busy", "idle", "round_robin"),
    [(20, 0, 0, 0), (1, 0, 1, 0), (4, 3, 1, 0), (2, 0, 2, 1), (3, 0, 3, 1), (4, 0, 4, 1), (20, 0, 20, 1)],
)
def test_only_shared_sessions_are_refused(
    postgres: str, mode: str, size: int, busy: int, idle: int, round_robin: int
) -> None:
    with (
        pgbouncer(postgres, pool_mode=mode, default_pool_size=size, server_round_robin=round_robin) as dsn,
        ExitStack() as stack,
    ):
        fill_pool(dsn, stack, busy=busy, idle=idle)
        if mode == "transaction":
            stack.enter_context(pytest.raises(SharedSessions, match="direct address"))
        probe.refuse_shared_sessions(dsn)


def test_a_direct_connection_needs_no_second_one(postgres: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probe, "connect", spy := Mock(wraps=connect))
    probe.refuse_shared_sessions(postgres)
    assert spy.call_count == 1


def test_a_transaction_pool_that_fills_up_during_the_probe_is_not_accepted(
    postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pgbouncer(postgres, pool_mode="transaction", default_pool_size=1) as dsn, ExitStack() as stack:

        def connect_late(dsn: str, name: str, bounds: Bounds | None) -> BoundedConnection:
            fill_pool(dsn, stack, busy=int(bounds is None), idle=0)
            return connect(dsn, name, bounds)

        monkeypatch.setattr(probe, "connect", connect_late)
        monkeypatch.setattr(probe, "WAIT_S", 0.1)
        with pytest.raises(StorageError, match="no reply"):
            probe.refuse_shared_sessions(dsn)


def configure(folder: Path, dsn: str) -> ClusterConfig:
    (folder / "cluster.toml").write_text(f'[cluster]\nname = "demo"\n[storage]\ndsn = {json.dumps(dsn)}\n')
    return load_cluster(folder / "cluster.toml", environ={"CS_STATE_DIR": str(folder / "state")})


@pytest.mark.parametrize("mode", ["transaction", "statement"])
def test_commands_refuse_before_they_change_anything(postgres: str, tmp_path: Path, mode: str) -> None:
    with pgbouncer(postgres, pool_mode=mode) as dsn:
        config = configure(tmp_path, dsn)
        flags = ["--cluster", str(config.file), "--state-dir", str(tmp_path / "state")]
        for verb in ("check", "up"):
            command = [sys.executable, "-P", "-m", "connserver.cli", *flags, verb]
            done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
            assert done.returncode and "direct address" in done.stdout + done.stderr
        for action in (
            lambda: ensure_schema(dsn, "demo", 1),
            lambda: dump_database(tmp_path, dsn, Mock(), Mock()),
            lambda: _read_present(config, ""),
            lambda: require_database(dsn, "move", Owner.current()),
        ):
            with pytest.raises(SharedSessions):
                action()


def test_a_host_starts_again_behind_its_pooler_but_does_not_move_to_one(
    postgres: str, tmp_path: Path
) -> None:
    ensure_schema(postgres, "demo", 1)
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1/incarnation").touch()  # of a release that recorded no database
    with pgbouncer(postgres, pool_mode="transaction") as dsn:
        for _ in range(2):
            refuse_new_pooler(configure(tmp_path, dsn), tmp_path)
            ensure_schema(dsn, "demo", 1)
        for other in (postgres, ""):
            refuse_new_pooler(configure(tmp_path, other), tmp_path)
            for _ in range(2):
                with pytest.raises(SharedSessions):
                    refuse_new_pooler(configure(tmp_path, dsn), tmp_path)
    refuse_new_pooler(configure(tmp_path, dsn), tmp_path)  # the cluster waits for a database that is down
