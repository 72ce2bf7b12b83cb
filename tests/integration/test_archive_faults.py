"""The archiver while PostgreSQL is killed, stopped or suspended: nothing blocks, and nothing is lost."""

from __future__ import annotations

import itertools
import os
import queue
import signal
import threading
from collections.abc import Iterator
from functools import partial
from typing import Any

import psutil
import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from connserver.cluster.messages import Image
from connserver.errors import StorageError
from connserver.storage import connection
from connserver.storage.connection import BoundedConnection, Bounds
from connserver.storage.embedded import EmbeddedPostgres, Stage
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.schema import ensure_schema
from partition.archive import sql
from partition.archive.archiver import Archiver
from partition.archive.outcomes import Down, Flushed, Outcome
from partition.archive.sql import open_snapshot
from tests.support.postgres import running_server

pytestmark = pytest.mark.integration
access = partial(ArchiveAccess, cluster_id="c" * 16, has_log=True)
WAIT_S = 90.0
_numbers = itertools.count(1)
OBJECTS = 500


@pytest.fixture(scope="module")
def server(pytestconfig: pytest.Config) -> Iterator[EmbeddedPostgres]:
    """A PostgreSQL server that these tests can kill and suspend."""
    with running_server(pytestconfig) as server:
        yield server


@pytest.fixture
def dsn(server: EmbeddedPostgres, monkeypatch: pytest.MonkeyPatch) -> str:
    """A new database; timeouts are short, so that a suspended server is noticed soon."""
    monkeypatch.setattr(sql, "WRITE_BOUNDS", Bounds(statement_ms=700))
    monkeypatch.setattr(connection, "GRACE_S", 0.3)
    monkeypatch.setitem(connection.CONNECTION_OPTIONS, "connect_timeout", 2)
    assert server.poll() is Stage.READY, "the test before left it in order"
    name = f"faults_{next(_numbers)}"
    with psycopg.connect(server.dsn, autocommit=True) as session:
        session.execute(f"CREATE DATABASE {name}")
    dsn = make_conninfo(server.dsn, dbname=name)
    ensure_schema(dsn, "demo", 1)
    return dsn


class Stream:
    """Adds operations one by one, like a worker.

    `add` takes the archiver's lock, so it would block if the archiver waited for PostgreSQL while holding the
    lock.
    """

    def __init__(self, dsn: str, monkeypatch: pytest.MonkeyPatch) -> None:
        shipped = BoundedConnection.wait

        def wait(session: BoundedConnection, *arguments: Any, **options: Any) -> Any:
            self.holds_lock |= self.archiver._changed._is_owned()  # type: ignore[attr-defined]
            return shipped(session, *arguments, **options)

        monkeypatch.setattr(BoundedConnection, "wait", wait)
        self.holds_lock = False
        self.said: queue.SimpleQueue[Outcome] = queue.SimpleQueue()
        self.archiver = Archiver(
            access(dsn), 0, era=1, view=0, archived_op=0, on_outcome=self.said.put, archive_interval_ms=10
        )
        self.dsn = dsn
        self.state: dict[int, Image] = {}
        self.op = 0
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.archiver.start()
        self.archiver.promote(1)
        self._thread.start()

    def _run(self) -> None:
        while not self._ended.wait(0.001):
            self.op += 1
            oid = self.op % OBJECTS
            data = None if self.op % 7 == 0 else b"%d" % self.op
            images = [Image(oid, "thing", 1, data), Image(OBJECTS, "thing", 1, b"%d" % self.op)]
            for image in images:
                self.state[image.oid] = image
            self.archiver.add(self.op, images)

    def until(self, kind: type[Outcome], op: int = 0) -> Outcome:
        while True:
            outcome = self.said.get(timeout=WAIT_S)
            if isinstance(outcome, kind) and (not isinstance(outcome, Flushed) or outcome.op >= op):
                return outcome

    def until_caught_up(self) -> None:
        self.until(Flushed, self.op)

    def end(self) -> None:
        self._ended.set()
        self._thread.join()

    def check(self) -> None:
        """Check that the archive has exactly the added operations."""
        self.end()
        assert self.archiver.stop(WAIT_S).archived_op == self.op
        with open_snapshot(access(self.dsn), 0) as snapshot:
            stored = {image.oid: image for batch in snapshot.batches() for image in batch}
        assert snapshot.archived_op == self.op
        assert stored == {oid: image for oid, image in self.state.items() if image.data is not None}
        assert not self.holds_lock


@pytest.fixture
def stream(dsn: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stream]:
    stream = Stream(dsn, monkeypatch)
    yield stream
    stream.end()
    stream.archiver.stop(0)


def test_archiving_resumes_after_the_server_is_killed(server: EmbeddedPostgres, stream: Stream) -> None:
    stream.until(Flushed, 20)
    assert server.pid is not None
    os.kill(server.pid, signal.SIGKILL)
    stream.until(Down)
    os.waitid(os.P_PID, server.pid, os.WEXITED | os.WNOWAIT)
    assert server.poll() is Stage.EXITED
    status = stream.archiver.status()
    assert status.state == "down"
    assert status.lag_ops > 0
    assert "password" not in status.error
    server.launch()
    server.wait_ready()
    stream.until_caught_up()
    assert stream.archiver.status().error == ""
    stream.check()


def test_archiving_resumes_after_the_server_is_stopped(server: EmbeddedPostgres, stream: Stream) -> None:
    for _ in range(2):
        stream.until(Flushed, stream.op + 20)
        server.stop()
        stream.until(Down)
        with pytest.raises(StorageError, match="cannot be reached"), open_snapshot(access(stream.dsn), 0):
            pass
        server.start()
        stream.until_caught_up()
    stream.check()


def test_archiving_resumes_after_the_server_is_suspended(server: EmbeddedPostgres, stream: Stream) -> None:
    stream.until(Flushed, 20)
    assert server.pid is not None
    postmaster = psutil.Process(server.pid)
    processes = [postmaster, *postmaster.children()]
    for process in processes:
        process.suspend()
    try:
        outcome = stream.until(Down)
        assert isinstance(outcome, Down)
        assert "no reply within" in outcome.error
        before = stream.op
        while stream.op < before + 50:  # the worker goes on
            stream._ended.wait(0.01)
    finally:
        for process in processes:
            process.resume()
    stream.until_caught_up()
    stream.check()


def test_archiving_resumes_after_its_session_is_killed_or_suspended(
    server: EmbeddedPostgres, stream: Stream
) -> None:
    stream.until(Flushed, 20)
    session = stream.archiver._connection
    assert session is not None
    backend = psutil.Process(session.info.backend_pid)
    backend.suspend()
    stream.until(Down)
    backend.kill()  # the whole server recovers from that
    stream.until_caught_up()
    assert server.alive
    stream.check()


def test_the_archiver_stops_in_time_while_the_server_is_suspended(
    server: EmbeddedPostgres, stream: Stream
) -> None:
    stream.until(Flushed, 20)
    assert server.pid is not None
    postmaster = psutil.Process(server.pid)
    processes = [postmaster, *postmaster.children()]
    for process in processes:
        process.suspend()
    stream.end()
    stream.archiver.add(stream.op + 1, [])
    status = stream.archiver.stop(0.3)  # or this test does not end
    assert status.lag_ops > 0
    for process in processes:
        process.resume()


def test_a_late_commit_leaves_a_consistent_archive(server: EmbeddedPostgres, stream: Stream) -> None:
    """A resumed server executes statements that the archiver had given up; fencing keeps them in order."""
    for _ in range(3):
        stream.until(Flushed, stream.op + 10)
        session = stream.archiver._connection
        assert session is not None
        backend = psutil.Process(session.info.backend_pid)
        backend.suspend()
        stream.until(Down)
        backend.resume()
        stream.until_caught_up()
    stream.check()
