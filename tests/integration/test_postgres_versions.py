"""What differs between PostgreSQL versions and hosting providers. CI also runs this with version 15."""

from __future__ import annotations

import os
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from connserver.admin.backup.loading import load_as_it_is
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.write import dump_database
from connserver.admin.host.checks.prerequisites import storage_problem
from connserver.admin.operations import ignore
from connserver.config import ClusterConfig, StorageConfig
from connserver.errors import StorageError
from connserver.storage import dump_programs
from connserver.storage.connection import Bounds, connect, major_version
from connserver.storage.downloads import MAJOR
from connserver.storage.dump_programs import programs_for_file, programs_for_server
from connserver.storage.ownership import ArchiveAccess, drop_tables
from connserver.storage.schema import ensure_schema
from partition.archive.sql import FENCE
from tests.support.cluster import wait_for
from tests.support.postgres import OWNER

pytestmark = pytest.mark.integration


def fence(op: int) -> dict[str, int]:
    return {"view": 1, "op": op, "group": 0, "era": 1, "round": 0, "whole": False, "changes": True}


def wait_event(dsn: str, pid: int) -> tuple[object, ...] | None:
    with psycopg.connect(dsn) as connection:
        query = "SELECT state, wait_event_type FROM pg_stat_activity WHERE pid = %s"
        return connection.execute(query, (pid,)).fetchone()


def test_the_fence_returns_the_position_of_a_write_that_it_waited_for(postgres: str) -> None:
    ensure_schema(postgres, "demo", 1)
    with (
        psycopg.connect(postgres) as second,
        ThreadPoolExecutor() as pool,
        psycopg.connect(postgres) as first,
    ):
        first.execute(FENCE, fence(5))
        written = first.execute("SELECT archived_op, updated_at FROM partition_groups").fetchone()
        pid = second.info.backend_pid
        waiting = pool.submit(second.execute, FENCE, fence(9))
        wait_for("the lock wait", lambda: wait_event(postgres, pid) == ("active", "Lock"))
        first.commit()
        ((previous_op, *_, previous_at, _),) = waiting.result()
    assert (previous_op, previous_at) == written


def test_the_client_limits_each_transaction(postgres: str, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    monkeypatch.setattr(
        "connserver.storage.connection.time", type("Clock", (), {"monotonic": lambda: now[0]})
    )
    with connect(postgres, "test", Bounds(transaction_ms=60_000)) as connection:
        for _ in range(3):
            with connection.transaction():
                now[0] += 40
                connection.execute("SELECT")
        connection.execute("BEGIN")
        now[0] += 40
        connection.execute("SELECT")
        now[0] += 40
        with pytest.raises(psycopg.OperationalError, match="the transaction took longer than 60 s"):
            connection.execute("SELECT")
        assert connection.closed


def test_a_client_that_stalls_within_a_statement_loses_its_locks(
    postgres: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    ensure_schema(postgres, "demo", 1)
    access = ArchiveAccess(postgres, "c" * 16, has_log=True)
    stalled, idle = (access.connect(f"archive of group {group}", Bounds()) for group in (0, 1))
    stalled.execute("BEGIN")
    stalled.execute(FENCE, fence(5))
    parse = b"\0SELECT 1\0\0\0"  # the first message of a statement, without those that must follow
    with socket.socket(fileno=os.dup(stalled.fileno())) as wire:
        wire.sendall(b"P" + struct.pack("!I", len(parse) + 4) + parse)
    pid = stalled.info.backend_pid
    wait_for("the stall", lambda: wait_event(postgres, pid) == ("active", "Client"))
    access.connect("too early", Bounds()).close()
    assert wait_event(postgres, pid) == ("active", "Client")
    monkeypatch.setattr("connserver.storage.ownership.STALLED_S", 0.0)
    with access.connect("archive of group 0", Bounds()) as successor, idle:
        ((previous_op, *_),) = successor.execute(FENCE, fence(9))
        assert previous_op == 0
        assert idle.execute("SELECT 1").fetchone() == (1,)
    stalled.close()


def test_a_role_that_does_not_own_the_database_is_told_what_it_needs(
    _postgres_server: str,
    postgres: str,
    tmp_path: Path,
) -> None:
    with psycopg.connect(postgres) as connection:
        name = connection.info.dbname
    dsn = make_conninfo(postgres, user=OWNER)
    config = ClusterConfig(storage=StorageConfig(dsn=dsn))
    grant = f"GRANT CREATE ON SCHEMA public TO {OWNER}"
    with psycopg.connect(_postgres_server, dbname=name, autocommit=True) as administrator:
        administrator.execute(f"ALTER DATABASE {name} OWNER TO CURRENT_USER")
        with pytest.raises(StorageError, match=grant):
            ensure_schema(dsn, "demo", 1)
        with pytest.raises(StorageError, match="no usable schema in its search_path"):
            ensure_schema(make_conninfo(dsn, options="-csearch_path=missing"), "demo", 1)
        assert grant in storage_problem(config).fault
        administrator.execute(grant)
    assert storage_problem(config).fault == ""
    assert ensure_schema(dsn, "demo", 1).created

    with connect(dsn, "test", Bounds()) as connection, (file := tmp_path / "backup").open("wb") as stream:
        connection.execute(r"INSERT INTO objects VALUES (7, 'thing', 1, '\x80')")
        dump_database(programs_for_server(major_version(connection), tmp_path, ignore), dsn, stream)
        drop_tables(connection)
        load_as_it_is(dsn, open_backup(file, tmp_path, "demo", ignore))
        assert connection.execute("SELECT oid FROM objects").fetchall() == [(7,)]


def test_backups_use_installed_programs_that_are_new_enough(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def install(major: int) -> Path:
        (folder := tmp_path / str(major)).mkdir()
        for name in ("pg_dump", "pg_restore"):
            (folder / name).write_text(f"#!/bin/sh\necho '{name} (PostgreSQL) {major}.1 (Debian)'\n")
            (folder / name).chmod(0o755)
        return folder

    def for_format(minor: int) -> Path:
        (tmp_path / "backup").write_bytes(b"PGDMP\x01" + bytes([minor]))
        return programs_for_file(tmp_path / "backup", tmp_path, ignore)

    downloaded = tmp_path / "downloaded"
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("connserver.system.postgres.installed_folders", tmp_path.iterdir)
    monkeypatch.setattr(dump_programs, "fetched_folders", lambda state: [])
    monkeypatch.setattr(dump_programs, "find_programs", lambda *arguments: downloaded)
    oldest = install(15)
    assert programs_for_server(15, tmp_path, ignore) == for_format(14) == oldest
    assert programs_for_server(16, tmp_path, ignore) == for_format(16) == downloaded
    with pytest.raises(
        StorageError, match=f"server is PostgreSQL {MAJOR + 1}.*postgresql-client-{MAJOR + 1}"
    ):
        programs_for_server(MAJOR + 1, tmp_path, ignore)
    with pytest.raises(StorageError, match=r"written by a newer pg_dump.*install them"):
        for_format(99)
    newest = install(MAJOR + 1)
    assert programs_for_server(MAJOR + 1, tmp_path, ignore) == for_format(99) == newest
    assert programs_for_server(15, tmp_path, ignore) == oldest
