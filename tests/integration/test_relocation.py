"""Moving an archive to another database, with an interruption at each step."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from connserver.cluster.feature_levels import KNOWN
from connserver.errors import StorageError
from connserver.storage import relocation
from connserver.storage.relocation import relocate
from connserver.storage.schema import ensure_schema

pytestmark = pytest.mark.integration

WRITE = "UPDATE partition_groups SET archived_op = archived_op + 1"
CONTENT = (
    "SELECT id, (SELECT sum(archived_op) FROM partition_groups), (SELECT count(*) FROM history_groups), "
    "(SELECT count(*) FROM history), (SELECT array_agg(objects ORDER BY oid)::text FROM objects) FROM cluster"
)


def run(dsn: str, statement: str) -> object:
    with psycopg.connect(dsn, autocommit=True, options="-c lock_timeout=50") as connection:
        cursor = connection.execute(statement)
        return cursor.fetchone() if cursor.description else None


def move(source: str, target: str) -> None:
    relocate(source, target, KNOWN, lambda text: None)


@pytest.fixture
def source(_postgres_server: str, postgres: str) -> Iterator[str]:
    """A second database, with a world."""
    name = f"{conninfo_to_dict(postgres)['dbname']}_source"
    run(_postgres_server, f"CREATE DATABASE {name}")
    dsn = make_conninfo(_postgres_server, dbname=name)
    ensure_schema(dsn, "world", 2)
    run(dsn, f"UPDATE cluster SET id = '00000000000000aa'; {WRITE}")
    run(dsn, "INSERT INTO history_groups VALUES (0, 1, now())")
    run(dsn, "CREATE TABLE history_1 () INHERITS (history)")
    run(dsn, "INSERT INTO history_1 VALUES (1, 1, 0, 0, gen_random_uuid(), 0, now(), 0, '', '', '', 0)")
    run(
        dsn,
        "INSERT INTO objects SELECT n, 'coin', 1, '\\x80' FROM generate_series(1, 9) n",
    )
    yield dsn
    run(_postgres_server, f"DROP DATABASE {name} WITH (FORCE)")


def test_an_interrupted_move_leaves_the_original_writable_and_a_complete_one_never_again(
    source: str, postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(text: str) -> None:
        assert run(source, CONTENT), "workers can load their groups during the copy"
        with pytest.raises(psycopg.errors.LockNotAvailable):
            run(source, WRITE)
        raise KeyboardInterrupt

    monkeypatch.setattr(relocation, "PROGRESS_ROWS", 5)
    with pytest.raises(KeyboardInterrupt):
        relocate(source, postgres, KNOWN, interrupt)
    assert run(postgres, "SELECT count(*) FROM objects") == (0,)
    run(source, WRITE)

    move(source, postgres)
    run(source, "DROP FUNCTION connserver_moved CASCADE")  # as if only the copy had been committed
    run(source, f"{WRITE}; DELETE FROM objects WHERE oid = 3")
    move(source, postgres)
    assert run(postgres, CONTENT) == run(source, CONTENT)
    for statement in (WRITE, "DELETE FROM history"):
        with pytest.raises(psycopg.Error, match="the archive has moved"):
            run(source, statement)

    run(postgres, WRITE)  # the first node has switched
    advanced = run(postgres, CONTENT)
    move(source, postgres)
    assert run(postgres, CONTENT) == advanced
    run(postgres, "UPDATE partition_groups SET archived_op = 1")
    with pytest.raises(StorageError, match="was moved to a database other than"):
        move(source, postgres)


def test_another_world_is_not_overwritten(source: str, postgres: str) -> None:
    ensure_schema(postgres, "world", 2)
    run(postgres, "UPDATE cluster SET id = '00000000000000bb'")
    with pytest.raises(StorageError, match="has other game data"):
        move(source, postgres)
    run(source, WRITE)
