"""The state of the *task* of this host: a long operation that one process performs, such as an upgrade.

The process replaces a file in the cluster directory at each step. The supervisor passes the step on to
`status`, and commands read the file to follow the task.

Invariant: the process holds LOCK_FILE until it ends, however it ends. A host therefore has at most one task,
and one that was killed is never mistaken for running.
"""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Final

from msgspec import Struct, convert, field, to_builtins

from connserver import system
from connserver.cluster.messages import OperationRecord
from connserver.storage.lock import is_locked
from connserver.util.files import replace_file

FILE: Final = "task.json"
LOCK_FILE: Final = "task.lock"
CANCEL_FILE: Final = "task.cancel"
"""Asks the running task to end. The next task deletes it."""


class TaskState(Struct):
    """A task's current step, and its output.

    * `lines`, `shown`: what it has passed to `Progress.say`, and last to `Progress.show`.
    * `is_done`, `error`: how it has ended. Both are unset while it runs, and if it was killed.
    """

    record: OperationRecord
    lines: list[str] = field(default_factory=list)
    shown: str = ""
    is_done: bool = False
    error: str = ""


def write_task(folder: Path, state: TaskState) -> None:
    """Replace the file. A full disk must not stop a task halfway, so failures are ignored."""
    with contextlib.suppress(OSError):
        replace_file(folder / FILE, json.dumps(to_builtins(state)) + "\n", sync=False)


def read_task(folder: Path) -> TaskState | None:
    """Return the state of the latest task, or None if there is none or it is unreadable."""
    try:
        return convert(json.loads(system.read_file(folder / FILE)), TaskState)
    except OSError, ValueError:
        return None


def is_task_running(folder: Path) -> bool:
    """Whether a process is performing a task on this host."""
    return is_locked(folder / LOCK_FILE)


def running_task(folder: Path) -> OperationRecord | None:
    """Return the current step of the task that is running, if any."""
    state = read_task(folder) if is_task_running(folder) else None
    return None if state is None or state.is_done else state.record


def describe_failure(folder: Path) -> str:
    """Say how the latest task has ended if it has not succeeded, or return ""."""
    # The lock is tested first, so that the state that is read is the final one.
    if is_task_running(folder) or (task := read_task(folder)) is None or task.is_done:
        return ""
    outcome = f"has failed: {task.error}" if task.error else "was interrupted"
    return f"The operation `{task.record.kind}` ({task.record.subject}) {outcome}"


def forget_ended_task(folder: Path) -> None:
    """Delete the state of a task that has ended, so that an old failure is not reported again."""
    if not is_task_running(folder):
        with contextlib.suppress(OSError):
            (folder / FILE).unlink()
