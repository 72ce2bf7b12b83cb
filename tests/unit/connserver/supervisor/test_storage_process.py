"""The storage process during an outage of an external server, and with an embedded one on a full disk."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from connserver.config import StorageConfig
from connserver.errors import StorageError
from connserver.storage.embedded import Stage
from connserver.storage.lock import StateLock
from connserver.supervisor import storage_loop
from connserver.supervisor.storage_loop import Stopped, StorageProcess


class Lifeline:
    """Takes all reports."""

    def ready(self, endpoint: str) -> None: ...

    def waiting(self, why: str, code: str = "") -> None: ...


class Server:
    """An embedded PostgreSQL that starts as soon as there is space."""

    state = Path("/data")

    def __init__(self, *errors: str) -> None:
        self.errors = list(errors)

    def launch(self, on_progress: object) -> None: ...

    def poll(self) -> Stage:
        return Stage.READY

    def wait_ready(self) -> str:
        if self.errors:
            raise StorageError(self.errors.pop(0))
        return "host=/data"

    def stop(self, timeout_s: float) -> None: ...


class Watch(StorageProcess):
    """`checks`: the results of looking whether the server is there."""

    def __init__(self, checks: list[bool], idle_s: int = 0) -> None:
        self.checks, self.done = checks, list[str]()
        self._options: Any = SimpleNamespace(config=SimpleNamespace(storage=StorageConfig(idle_s=idle_s)))
        self._stopped = asyncio.Event()
        self._stopped.set()
        self._lifeline: Any = Lifeline()

    async def _ensure_schema(self, dsn: str) -> None:
        self.done.append("tables")

    async def _run_in_thread(self, work: Callable[[], object]) -> None:
        self.done.append("check")
        if not self.checks.pop(0):
            raise StorageError("it cannot be reached")

    async def _pause(self, seconds: float) -> None:
        if not self.checks:
            raise Stopped


def test_tables_are_created_again_after_an_outage() -> None:
    watch = Watch([True, False, True])
    with pytest.raises(Stopped):
        asyncio.run(watch._watch("dbname=x"))
    assert watch.done == ["tables", "check", "check", "tables", "check"]


def test_a_server_that_may_suspend_is_not_polled() -> None:
    watch = Watch([True], idle_s=60)
    asyncio.run(watch._watch("dbname=x"))
    assert watch.done == ["tables"]


def embedded_in(folder: Path) -> Watch:
    StateLock(folder).acquire().release()
    watch = Watch([True] * 5)
    watch._options.locations = SimpleNamespace(cluster_dir=folder)
    return watch


def test_no_database_is_created_for_a_deleted_state_directory(tmp_path: Path) -> None:
    watch = embedded_in(tmp_path / "game")
    shutil.rmtree(tmp_path / "game")
    (tmp_path / "game/log").mkdir(parents=True)  # the running processes create their folders again
    server: Any = Server()
    server.launch = lambda on_progress: pytest.fail("PostgreSQL was started")
    with pytest.raises(StorageError, match="game was deleted"):
        asyncio.run(watch._start(server))


def test_an_embedded_server_waits_for_space_on_its_disk(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    watch, reports = embedded_in(tmp_path), list[str]()
    monkeypatch.setattr(watch._lifeline, "waiting", reports.append)
    monkeypatch.setattr(storage_loop, "disk_full_problem", lambda folder: "full" if len(reports) == 1 else "")
    server: Any = Server("initdb failed: No space left on device", "exited, and could not say why")
    asyncio.run(watch._start(server))
    assert len(reports) == 2
    assert reports[0].startswith(
        f"PostgreSQL cannot start, because the disk of {os.sep}data is full: free up space"
    )
    server = Server("wrong version")
    with pytest.raises(StorageError, match="wrong version"):
        asyncio.run(watch._start(server))


@pytest.mark.parametrize(("has_data", "cause"), [(False, "was deleted or moved"), (True, "with status -6")])
def test_a_crash_is_blamed_on_a_missing_data_directory(has_data: bool, cause: str) -> None:
    server: Any = Server()
    vars(server).update(has_data=has_data, exit_status=-6, wait_for_exit=None)
    with pytest.raises(StorageError, match=cause):
        asyncio.run(Watch([True])._wait_for_exit(server))
