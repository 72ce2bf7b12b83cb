"""Interleaves the actions of `TestWorld.together`.

An action is ordinary blocking test code, so each needs its own stack and gets a thread. The threads are used
as coroutines: exactly one runs at a time, and it hands control back only where it waits for a reply or for
the clock. Its next turn is a message in the `Network`, so the seed alone decides the order.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from math import inf
from threading import Semaphore, Thread
from typing import TYPE_CHECKING, Any

from partition.testing.network import Stream

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster


class _Cancelled(BaseException):
    """Unwinds a waiting action after the cluster has failed."""


class _Action:
    """A function that can pause. Its exception, if any, is appended to `errors`."""

    def __init__(self, function: Callable[[], object], errors: list[BaseException]) -> None:
        self.result: Any = None
        self.is_done = False
        self.stream = Stream(None, None, self)
        self._is_paused = self._is_cancelled = False
        self._resumed = Semaphore(0)
        self._stopped = Semaphore(0)
        self._thread = Thread(target=self._run, args=(function, errors), name="together", daemon=True)

    def _run(self, function: Callable[[], object], errors: list[BaseException]) -> None:
        try:
            self.result = function()
            if isinstance(self.result, Coroutine):
                self.result.close()
                raise TypeError("together cannot run an async function; TestWorld's calls need no `await`")
        except BaseException as error:
            errors.append(error)
        self.is_done = True
        self._stopped.release()

    def resume(self) -> None:
        """Run the function until it pauses or ends."""
        if self._is_paused:
            self._is_paused = False
            self._resumed.release()
        else:
            self._thread.start()
        self._stopped.acquire()
        if self.is_done:
            self._thread.join()

    def pause(self) -> None:
        """Block the function, which calls this, until the next `resume`."""
        self._is_paused = True
        self._stopped.release()
        self._resumed.acquire()
        if self._is_cancelled:
            raise _Cancelled

    def cancel(self) -> None:
        """End the function if it is paused."""
        self._is_cancelled = True
        if self._is_paused:
            self.resume()


class Overlap:
    """One run of several actions."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._running: list[_Action] = []
        """A stack, because an action that splits a group delivers messages, which can resume another."""
        self._waiting: dict[_Action, tuple[Callable[[], bool], float]] = {}

    def run(self, functions: Sequence[Callable[[], object]]) -> list[Any]:
        """Run all functions to their end, and return their results or raise the first exception."""
        cluster = self._cluster
        errors = list[BaseException]()
        actions = [_Action(function, errors) for function in functions]
        self._waiting = dict.fromkeys(actions, (lambda: True, inf))
        cluster.overlap = self
        try:
            while not all(action.is_done for action in actions):
                self._step()
        finally:
            cluster.overlap = None
            for action in actions:
                cluster.network.close(action.stream)
                action.cancel()
        cluster.settle()
        if errors:
            raise errors[0]
        return [action.result for action in actions]

    def wait(self, is_ready: Callable[[], bool], until: float) -> None:
        """Pause the running action until a condition holds, or at most until this time."""
        action = self._running[-1]
        self._waiting[action] = is_ready, until
        action.pause()

    def _step(self) -> None:
        cluster = self._cluster
        for action, (is_ready, until) in list(self._waiting.items()):
            if cluster.now >= until or is_ready():
                del self._waiting[action]
                cluster.network.send(action.stream, cluster.now, partial(self._resume, action))
        if cluster.network.deliver_next(cluster.now):
            cluster.settle()
        else:
            cluster.step_clock(min((until for _, until in self._waiting.values()), default=inf))

    def _resume(self, action: _Action) -> None:
        self._running.append(action)
        action.resume()
        self._running.pop()
