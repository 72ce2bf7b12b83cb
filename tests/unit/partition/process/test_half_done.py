"""A worker ends after an exception that nothing has handled."""

from __future__ import annotations

import asyncio
import sys
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from connserver import telemetry
from connserver.runtime.process import FAULT_STATUS, MEMORY_LIMIT_STATUS
from partition.process import half_done


class Ends(list[str]):
    """What happened, in order."""


@pytest.fixture
def ends(monkeypatch: pytest.MonkeyPatch) -> Ends:
    found = Ends()
    monkeypatch.setattr(half_done, "exit_process", lambda status: found.append(f"exit {status}"))
    return found


EXIT = f"exit {FAULT_STATUS}"
NO_MEMORY = f"exit {MEMORY_LIMIT_STATUS}"


async def no_memory() -> None:
    raise MemoryError


def fail(error: Exception) -> None:
    raise error


@pytest.mark.parametrize("error", [MemoryError(), ZeroDivisionError(), AssertionError()], ids=repr)
def test_an_exception_in_a_callback_ends_the_worker(ends: Ends, error: Exception) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        telemetry.watch_loop(loop)
        half_done.end_after_exceptions(loop, lambda: ends.append("no limit"))
        loop.call_soon(fail, error)
        loop.call_soon(fail, ConnectionResetError())
        await asyncio.sleep(0)

    asyncio.run(main())
    expected = NO_MEMORY if isinstance(error, MemoryError) else EXIT
    assert ends == ["no limit", expected], "the limit is removed first, for the log"


def test_a_task_without_memory_ends_the_worker_though_nothing_waits_for_it(ends: Ends) -> None:
    kept: list[Any] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        telemetry.watch_loop(loop)
        half_done.end_after_exceptions(loop, lambda: None)
        kept.append(loop.create_task(no_memory()))
        await asyncio.sleep(0.01)

    asyncio.run(main())
    assert ends == [NO_MEMORY]


def test_a_thread_without_memory_ends_the_worker(ends: Ends, monkeypatch: pytest.MonkeyPatch) -> None:
    for owner, name in ((threading, "excepthook"), (sys, "unraisablehook")):
        monkeypatch.setattr(owner, name, lambda details: ends.append("logged"))
    half_done.end_after_memory_errors(lambda: ends.append("no limit"))
    threading.excepthook(SimpleNamespace(exc_value=ValueError()))  # type: ignore[arg-type]
    assert ends == ["logged"], "a plugin's thread may fail as it likes"
    sys.unraisablehook(SimpleNamespace(exc_value=MemoryError()))  # type: ignore[arg-type]
    assert ends == ["logged", "no limit", "logged", NO_MEMORY]
