"""The worker's handle of one job process.

A thread does everything that can block: it starts the process, uses its pipes and reaps it. That thread must
outlive the process, because Linux ties `system.die_with_parent` to the thread that has started a process.
"""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import IO, NamedTuple

from connserver import system
from connserver.plugin.secrets import SecretUnavailable, secret
from partition.features.background.job_processes.messages import (
    Finished,
    GetSecret,
    JobMessage,
    Run,
    Secret,
    Settings,
    receive,
    send,
)


class Exited(NamedTuple):
    """The last event of a process."""

    reason: str


Event = JobMessage | Exited


class Child:
    """A process for the plugin in `folder`. `on_event` is called in any thread."""

    def __init__(self, folder: str, settings: Settings, on_event: Callable[[Child, Event], None]) -> None:
        self.folder = folder
        self._settings = settings
        self._on_event = on_event
        self._runs = SimpleQueue[Run | None]()
        self._lock = threading.Lock()
        self._pid = 0
        self._is_killed = False
        try:
            threading.Thread(target=self._supervise, name="job process", daemon=True).start()
        except RuntimeError as failure:
            on_event(self, Exited(repr(failure)))

    def run(self, job: Run) -> None:
        """Start a job. The previous one must have finished."""
        self._runs.put(job)

    def kill(self) -> None:
        """End the process and the programs that it has started, without waiting."""
        with self._lock:  # the thread must not reap it meanwhile, which would free its ID for another process
            if self._pid:
                system.kill_process_group(self._pid)
            self._pid = 0
            self._is_killed = True
        self._runs.put(None)

    def _supervise(self) -> None:
        try:
            reason = system.describe_exit(self._run_process())
        except Exception as failure:  # for example, the system has no process or memory to spare
            reason = repr(failure)
        self._on_event(self, Exited(reason))

    def _run_process(self) -> int:
        command = [sys.executable, "-P", "-m", "partition.job_process"]
        pipe = subprocess.PIPE
        process = system.start_process(command, stdin=pipe, stdout=pipe)
        assert process.stdin is not None and process.stdout is not None
        with suppress(OSError), process:  # a broken pipe, which Windows reports as EINVAL
            try:
                with self._lock:
                    self._pid = process.pid
                if not self._is_killed:  # `kill` may have come before there was a process
                    self._exchange(process.stdin, process.stdout)
            finally:
                self.kill()
        return process.returncode

    def _exchange(self, to_process: IO[bytes], from_process: IO[bytes]) -> None:
        send(to_process, self._settings)
        messages = receive(from_process)
        while (job := self._runs.get()) is not None:
            send(to_process, job)
            for message in messages:
                if isinstance(message, GetSecret):
                    send(to_process, _read_secret(message.name))
                    continue
                self._on_event(self, message)
                if isinstance(message, Finished):
                    break
            else:
                return


def _read_secret(name: str) -> Secret:
    try:
        return Secret(secret(name))
    except SecretUnavailable as error:
        return Secret(problem=str(error))
