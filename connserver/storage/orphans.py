"""Terminates PostgreSQL servers that a killed supervisor left running.

Invariant: a process is signalled only if its working directory is one of this cluster's data directories and
its executable is PostgreSQL's. Pid files are not trusted, because pids are reused. The caller holds the state
directory's lock, so any server found is an orphan.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import psutil

from connserver import system
from connserver.errors import StorageError
from connserver.storage.account import Account
from connserver.system import postgres

PROGRAMS: Final = frozenset({"postgres", "initdb"})
STEP_S: Final = (8.0, 3.0, 4.0)
"""Seconds to wait after requesting a fast shutdown, after requesting an immediate one, and after SIGKILL."""
_IMMEDIATE_STEP: Final = 1
_KILL_STEP: Final = 2
"""Indexes of STEP_S."""

POLL_INTERVAL_S: Final = 0.02
"""Exits are detected by polling, because waiting for a pid would hang on an unreaped zombie."""


def terminate_orphans(folders: Iterable[Path], account: Account) -> int:
    """Terminate every server whose working directory is in `folders`, and return the number of processes.

    Raises StorageError if a process does not exit.
    """
    if not postgres.CAN_BE_ORPHANED:
        return 0
    data_folders = frozenset(str(folder) for folder in folders)
    processes = list(_find_servers(data_folders, account))
    count = len(processes)
    for step, wait_s in enumerate(STEP_S):
        if not processes:
            break
        for process, number in _signals(processes, step):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(number)
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(postgres.RESUME)  # a process stopped by SIGSTOP could not react
        deadline = time.monotonic() + wait_s
        while (processes := list(_find_servers(data_folders, account))) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
    if processes:
        raise StorageError(
            f"an old PostgreSQL of this state directory does not exit (pid {processes[0].pid}); kill it with "
            f"`kill -9 {processes[0].pid}` and try again"
        )
    return count


def names_unknown_process(pid_file: Path, account: Account) -> bool:
    """Whether the pid in this file is that of a running process that we have no permission to inspect."""
    if not postgres.CAN_BE_ORPHANED:
        return False
    try:
        pid = int(pid_file.read_text("ascii", "replace").split("\n", 1)[0])
        return _inspect(psutil.Process(abs(pid)), account) == ("", "")
    except OSError, ValueError, psutil.NoSuchProcess:  # a zombie counts as gone
        return False


def _signals(processes: list[psutil.Process], step: int) -> Iterator[tuple[psutil.Process, int]]:
    """Yield each process to signal in this step, with its signal.

    A postmaster terminates its own children, so they are signalled only if it is gone, or in the last step.
    """
    if step == _KILL_STEP:
        yield from ((process, postgres.KILL) for process in processes)
        return
    parents: dict[int, int] = {}  # each process's parent, by pid
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            parents[process.pid] = process.ppid()
    for process in processes:
        if parents.get(process.pid) in parents:
            continue
        if step == _IMMEDIATE_STEP:
            yield process, postgres.IMMEDIATE_SHUTDOWN
        elif process.pid in parents.values():
            yield process, postgres.FAST_SHUTDOWN  # after SIGTERM, a postmaster would wait for its clients
        else:
            yield process, signal.SIGTERM  # a session without a postmaster


def _find_servers(data_folders: frozenset[str], account: Account) -> Iterator[psutil.Process]:
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.NoSuchProcess, psutil.ZombieProcess):
            folder, program = _inspect(process, account)
            is_server = Path(program).name.removesuffix(" (deleted)") in PROGRAMS
            if is_server and folder in data_folders and _works_in(process, Path(folder)):
                yield process


def _works_in(process: psutil.Process, folder: Path) -> bool:
    """False if the process is in a container, where the same path leads to another directory."""
    links = system.process_links(process.pid)
    try:
        return not links or folder.samefile(links[0])
    except OSError as error:
        return isinstance(error, PermissionError)


def _inspect(process: psutil.Process, account: Account) -> tuple[str, str]:
    """The working folder and program of a process; two empty strings without permission to read them."""
    try:
        return process.cwd(), process.exe()
    except psutil.AccessDenied:
        pass
    # Root in a container usually has no CAP_SYS_PTRACE and cannot inspect processes of other accounts; the
    # account itself can.
    links = system.process_links(process.pid)
    if not links or not account.foreign or process.as_dict(["uids"])["uids"].real != account.uid:
        return "", ""
    targets = account.run(["readlink", "--zero", "--", *links]).stdout.split(b"\0")
    # Both targets end with a NUL, so a complete answer splits into three parts.
    return (os.fsdecode(targets[0]), os.fsdecode(targets[1])) if len(targets) == 3 else ("", "")
