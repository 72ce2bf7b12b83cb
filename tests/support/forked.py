"""Runs code in processes forked from one that has already imported the server.

Imports take most of the startup time. The processes of a cluster are started in the same way.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import IO

ORIGIN = Path(__file__).with_name("fork_origin.py")
COMMAND = "from connserver.cli import main; main()"


@cache
def _origin() -> tuple[socket.socket, subprocess.Popen[bytes]]:
    """Start the parent of all forked processes. It exits when this process does, because its socket
    closes.
    """
    mine, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        command = [sys.executable, "-P", str(ORIGIN), str(its.fileno())]
        process = subprocess.Popen(command, pass_fds=[its.fileno()], stdin=subprocess.DEVNULL)
    return mine, process


class Forked:
    """A process that runs `code`, with the methods of `subprocess.Popen` that tests need.

    `streams`: standard input, output and errors. `passed`: descriptors whose numbers in the new process are
    added to its arguments.
    """

    def __init__(
        self,
        code: str,
        arguments: Sequence[str],
        streams: tuple[int, int, int],
        passed: Sequence[int] = (),
        environment: Mapping[str, str] | None = None,
    ) -> None:
        read, write = os.pipe()
        request = [code, arguments, str(Path.cwd()), dict(os.environ if environment is None else environment)]
        socket.send_fds(_origin()[0], [json.dumps(request).encode()], [write, *streams, *passed])
        os.close(write)
        self._answer = os.fdopen(read, "rb", buffering=0)
        self.returncode: int | None = None
        self.stdout: IO[str] | None = None
        """For the other end of a pipe in `streams`."""
        self.pid = int(self._answer.readline())

    def poll(self) -> int | None:
        """The exit status, or None if the process runs."""
        return self._status(0)

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait for the end of the process; returns its exit status."""
        status = self._status(timeout_s)
        assert status is not None, f"still running after {timeout_s} s"
        return status

    def send_signal(self, number: int) -> None:
        """Send a signal, if the process runs."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Send SIGKILL, if the process runs."""
        self.send_signal(signal.SIGKILL)

    def _status(self, timeout_s: float | None) -> int | None:
        if self.returncode is None and select.select([self._answer], [], [], timeout_s)[0]:
            self.returncode = int(self._answer.readline())
            self._answer.close()
        return self.returncode


def start_command(arguments: Sequence[str], environment: Mapping[str, str], errors: int) -> Forked:
    """Start `cs-cluster` with these arguments; its output can be read from `stdout`."""
    read, write = os.pipe()
    process = Forked(COMMAND, arguments, (0, write, errors), environment=environment)
    os.close(write)
    process.stdout = os.fdopen(read)
    return process


def run_command(
    arguments: Sequence[str], environment: Mapping[str, str], given: str = "", timeout_s: float = 90.0
) -> subprocess.CompletedProcess[str]:
    """Run `cs-cluster` with these arguments and wait for it to exit."""
    with (
        tempfile.TemporaryFile("w+") as typed,
        tempfile.TemporaryFile("w+") as printed,
        tempfile.TemporaryFile("w+") as errors,
    ):
        typed.write(given)
        typed.seek(0)
        streams = typed.fileno(), printed.fileno(), errors.fileno()
        process = Forked(COMMAND, arguments, streams, environment=environment)
        try:
            status = process.wait(timeout_s)
        except AssertionError as timeout:
            for stream in (printed, errors):
                stream.seek(0)
                timeout.add_note(stream.read())
            raise
        finally:
            process.kill()
        printed.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(["cs-cluster", *arguments], status, printed.read(), errors.read())
