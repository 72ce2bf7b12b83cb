"""Replaces a worker's threads. A function runs at one instant, after a random delay."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

from partition.archive import purge
from partition.features.background import job_attempts, threads
from partition.features.worlds.terrain import generator_thread
from partition.process import checkpointer
from tests.simulation.whole.processes import Process

DELAYS_S = (0.001, 0.03, 0.3)


class SimulatedThread:
    current: SimulatedThread | None = None
    ident = None

    def __init__(self, target: Callable[..., object], args: Sequence[Any] = (), **options: Any) -> None:
        self._target = target
        self._arguments = args

    def start(self) -> None:
        process = Process.current
        process.loop.call_later(process.world.random.choice(DELAYS_S), self._run)

    def _run(self) -> None:
        SimulatedThread.current = self
        self._target(*self._arguments)


class SimulatedPool:
    def __init__(self, size: int, name: str) -> None:
        pass

    def submit(self, function: Callable[..., object], *arguments: Any) -> None:
        SimulatedThread(function, arguments).start()

    def shutdown(self, **options: Any) -> None:
        """Let the submitted functions run, as if they had begun."""


_threading = SimpleNamespace(Thread=SimulatedThread, Event=threading.Event)

PATCHES = [
    (threads, "ThreadPoolExecutor", SimulatedPool),
    (job_attempts, "threading", _threading),
    (checkpointer, "threading", _threading),
    (purge, "threading", _threading),
    (purge, "SLEEP_RATIO", 0),
    (generator_thread, "Thread", SimulatedThread),
    (generator_thread, "current_thread", lambda: SimulatedThread.current),
]
