"""Runs the long operations that need one process on this host, and follows them.

`HostTask` makes such work visible in `status` (see `connserver.supervisor.interface.task_file`).
`run_detached` also moves it into a session of its own, so that neither Ctrl-C nor a closed terminal
interrupts it.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final, Self, TypeAlias

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.following import continuing
from connserver.admin.operations import Progress
from connserver.admin.polling import Clock, Waiting, follow, until
from connserver.cluster.admin_api.status import describe_operation
from connserver.cluster.messages import OperationRecord
from connserver.errors import ClusterError
from connserver.limits import RECORD_TEXT_CHARS
from connserver.protocol.records import replace
from connserver.supervisor.interface.task_file import (
    CANCEL_FILE,
    LOCK_FILE,
    TaskState,
    is_task_running,
    read_task,
    running_task,
    write_task,
)
from connserver.util.files import open_appending, open_file

LOCK_TIMEOUT_S: Final = 0.5
"""Readers hold the lock for an instant to test it, which must not count as another task."""
POLL_INTERVAL_S: Final = 0.05
CANCELLED: Final = "`cs-cluster down` cancelled the operation; start this host with `cs-cluster up`"

Work: TypeAlias = Callable[[Admin, "HostTask", Sequence[str]], None]
"""A module-level function that performs a task, given its arguments."""


class TaskCancelled(ClusterError):
    """Raised in a task that `cancel_task` has asked to end."""


class HostTask:
    """The task that this process performs, as a context manager. It is also the `Progress` of that work.

    `first` is its first step. Raises ClusterError if the host has another task, unless `lock` is the
    descriptor of the lock, from `take_over_lock`.
    """

    def __init__(self, folder: Path, first: OperationRecord, lock: int | None = None) -> None:
        self._folder = folder
        self.lock = _take_lock(folder) if lock is None else lock
        self._state = TaskState(first)
        write_task(folder, self._state)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._state.is_done = error is None
        is_failure = isinstance(error, Exception) and not isinstance(error, TaskCancelled)
        self._state.error = str(error) if is_failure else ""
        write_task(self._folder, self._state)
        os.close(self.lock)

    def step(self, number: int, text: str, problem: str = "") -> None:
        """Report the current step, or its progress, in `status`. Raises `TaskCancelled`."""
        self.checkpoint()
        record = replace(self._state.record, step=number, text=text, problem=problem[:RECORD_TEXT_CHARS])
        if record != self._state.record:
            self._state.record = record
            write_task(self._folder, self._state)

    def checkpoint(self) -> None:
        """Raise `TaskCancelled` if this task was asked to end."""
        if (self._folder / CANCEL_FILE).exists():
            raise TaskCancelled(CANCELLED)

    def say(self, line: str) -> None:
        """Report a line to the commands that follow the task."""
        self._state.lines.append(line)
        write_task(self._folder, self._state)

    def show(self, text: str) -> None:
        """Report how far the current step is to the commands that follow the task."""
        self._state.shown = text
        write_task(self._folder, self._state)


def _take_lock(folder: Path) -> int:
    descriptor = open_file(folder / LOCK_FILE, os.O_RDWR | os.O_CREAT)

    def try_lock() -> bool:
        try:
            system.lock_file(descriptor, wait=False)
        except BlockingIOError:
            return False
        return True

    if not until(time, try_lock, LOCK_TIMEOUT_S):
        os.close(descriptor)
        other = running_task(folder)
        which = f" ({describe_operation(other)})" if other else ""
        raise ClusterError(f"another operation is running on this machine{which}; wait until it has ended")
    (folder / CANCEL_FILE).unlink(missing_ok=True)
    return descriptor


def cancel_task(folder: Path, timeout_s: float, clock: Clock = time) -> None:
    """End the running task at its next checkpoint. Raises ClusterError if it has not ended in time."""
    try:
        open_appending(folder / CANCEL_FILE).close()
    except OSError as error:
        raise ClusterError(
            f"cannot create {folder / CANCEL_FILE} ({error.strerror}); run this command again when the "
            "operation that `cs-cluster status` shows has ended"
        ) from None
    if not until(clock, lambda: not is_task_running(folder), timeout_s):
        raise ClusterError(
            f"the operation on this machine has not ended within {timeout_s:g} s; see `cs-cluster status`, "
            "and run this command again"
        )


def run_detached(
    admin: Admin, first: OperationRecord, work: Work, arguments: Sequence[str] = (), *, progress: Progress
) -> None:
    """Perform `work` in a background process, and follow it. Raises ClusterError if it fails.

    Other accounts can see the `arguments`, so they must not be secret. The environment is inherited.
    """
    folder = admin.locations.cluster_dir
    local = admin.config.local
    # The lock is taken here and handed over, so that no command finds the task missing while it starts.
    lock = HostTask(folder, first).lock
    words = [str(lock), work.__module__, work.__name__, str(admin.config.file), str(local.state_dir)]
    command = [sys.executable, "-P", "-m", "connserver.admin.host.task_process", *words, local.node or ""]
    try:
        with open_appending(admin.locations.log_file("supervisor")) as log:
            process = system.start_process(
                [*command, *arguments],
                keep=[lock] if system.HAS_INHERITED_LOCKS else [],
                detached=True,
                stdin=subprocess.DEVNULL,
                stdout=log if system.HAS_INHERITED_LOCKS else subprocess.PIPE,
                stderr=log,
            )
        if process.stdout is not None:
            with process.stdout as handshake:
                handshake.read(1)  # the process is waiting for the lock
                system.unlock_file(lock)
                handshake.read()  # it has the lock
    finally:
        os.close(lock)
    try:
        follow_task(folder, progress, admin.clock)
    except ClusterError:
        process.wait()
        raise
    process.wait()


def take_over_lock(folder: Path, inherited: int) -> int:
    """In the process that `run_detached` has started: return the descriptor of the task's lock."""
    if system.HAS_INHERITED_LOCKS:
        return inherited
    lock = open_file(folder / LOCK_FILE, os.O_RDWR)
    with suppress(OSError):  # the command was interrupted
        os.write(1, b".")
    system.lock_file(lock)
    os.dup2(2, 1)
    return lock


def follow_task(folder: Path, progress: Progress, clock: Clock = time) -> None:
    """Report this host's task until it has ended. Raises ClusterError unless it has succeeded."""
    state: TaskState | None = None

    def observe() -> Iterator[Waiting]:
        nonlocal state
        reported = 0
        is_running = True
        while is_running:
            yield Waiting()
            is_running = is_task_running(folder)  # first, so that the last state read is the final one
            if (state := read_task(folder)) is not None:
                for line in state.lines[reported:]:
                    progress.say(line)
                reported = len(state.lines)
                progress.show(state.shown)

    with continuing(progress.say):
        follow(clock, observe(), POLL_INTERVAL_S)
    if state is None or not state.is_done:
        if (folder / CANCEL_FILE).exists():
            raise TaskCancelled(CANCELLED)
        raise ClusterError(
            (state.error if state else "")
            or "the process that performed the operation has exited without a result; see `cs-cluster "
            "status` and `cs-cluster logs`, and run this command again"
        )
