"""Runs blocking code, such as an operator's command, in virtual time.

Each script has a thread for its stack, so that commands can overlap in any order. Only one thread runs at a
time, and the world's events decide which, so a run stays deterministic.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Semaphore, Thread

from tests.simulation.whole.processes import Process
from tests.simulation.whole.world import WholeNode, WholeWorld

POLL_INTERVAL_S = 0.004


class Cancelled(BaseException):
    """Unwinds a script when its run is over."""


class Script:
    """A coroutine. `resume` returns when it suspends itself or ends, and raises what it has raised."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.is_done = False
        self._is_cancelled = False
        self._error: BaseException | None = None
        self._resumed = Semaphore(0)
        self._suspended = Semaphore(0)
        self._thread = Thread(target=self._run, args=[function], daemon=True)
        self._thread.start()

    def resume(self) -> None:
        self._resumed.release()
        self._suspended.acquire()
        if self._error is not None and not self._is_cancelled:
            raise self._error

    def suspend(self) -> None:
        self._suspended.release()
        self._resumed.acquire()
        if self._is_cancelled:
            raise Cancelled

    def join(self) -> None:
        """Wait for the thread of a script that is done, so that the process can fork."""
        self._thread.join()

    def cancel(self) -> None:
        self._is_cancelled = True
        while not self.is_done:
            self.resume()

    def _run(self, function: Callable[[], object]) -> None:
        self._resumed.acquire()
        try:
            function()
        except BaseException as error:
            self._error = error
        self.is_done = True
        self._suspended.release()


class Scripts:
    """The scripts of a run, and their `Clock`. They run on a machine of their own, which never fails."""

    def __init__(self, world: WholeWorld) -> None:
        self._world = world
        self.process = Process(world, WholeNode("desk", rate=1.0, offset=0.0), "operator", world.pid())
        self._all: list[Script] = []
        self._current: Script | None = None

    def start(self, function: Callable[[], object]) -> Script:
        script = Script(function)
        self._all.append(script)
        self._resume(script)
        return script

    def monotonic(self) -> float:
        return self._world.now

    def sleep(self, seconds: float) -> None:
        self.wait(lambda: False, seconds, every_s=seconds)

    def wait(
        self, condition: Callable[[], object], timeout_s: float, every_s: float = POLL_INTERVAL_S
    ) -> bool:
        """Suspend the calling script until a condition holds, and return whether it does."""
        script = self._current
        deadline = self._world.now + timeout_s

        def poll() -> None:
            if condition() or self._world.now >= deadline:
                self._resume(script)
            else:
                self._world.after(every_s, poll)

        self._world.after(max(every_s, 1e-6), poll)
        script.suspend()
        return bool(condition())

    def cancel_all(self) -> None:
        if self._current is not None and not self._current.is_done:
            return  # ^C has arrived while that script was running, so no other can run
        for script in self._all:
            self._current = script
            self.process.run(script.cancel)

    def _resume(self, script: Script) -> None:
        caller, self._current = self._current, script
        self.process.run(script.resume)
        self._current = caller
