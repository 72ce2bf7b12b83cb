"""`DryRun`: a worker's side of the separate process that runs `dry_load`. Its methods block."""

from __future__ import annotations

import errno
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from tempfile import TemporaryFile
from typing import IO, Final

import msgspec

from connserver import system
from connserver.errors import DeliversAgain, PluginLoadError
from connserver.limits import PLUGIN_CHECK_S, PLUGIN_TEST_S, PROCESS_START_S
from connserver.runtime.memory_needs import spare_for_plugins
from partition.versions.compatibility.scan import Item, ScanResult
from partition.versions.dry_load import Finish, Load, Loaded, Reply, Request, Test, read_frame, write_frame
from partition.versions.staging import StagedPlugin, with_source_paths

START_TIMEOUT_S = PROCESS_START_S * system.IMPORT_TIME_FACTOR
LOAD_TIMEOUT_S = PLUGIN_CHECK_S * system.IMPORT_TIME_FACTOR

STARVED_SHARE: Final = 0.75
"""If a process has waited for a CPU core for this share of its time limit, the plugin is not to blame."""
MAX_STDERR_BYTES: Final = 600
"""How much of a crashed process's standard error a message quotes."""
MEMORY_ERRORS: Final = re.compile(
    r"memory|alloc|failed to map|cannot map|new thread|SIGSEGV|access violation|SystemError", re.IGNORECASE
)
"""The ways in which Python, the dynamic linker and C libraries fail when an allocation is refused."""

Exchange = Callable[[Request, float], Reply]
"""Sends a request and returns its reply. Raises TimeoutError after this many seconds."""


class Starved(TimeoutError):
    """A request timed out because the machine is overloaded. The message has the evidence and the remedy."""


class DryRun:
    """Raises PluginLoadError if the plugins, whose local `copies` these are, cannot be used."""

    def __init__(
        self, exchange: Exchange, copies: Sequence[tuple[StagedPlugin, StagedPlugin | None]]
    ) -> None:
        self._exchange = exchange
        self._copies = copies

    def load(self, request: Load) -> Loaded | None:
        """Load the plugins, and compare them with the running ones. For None, see `Load.can_revert`."""
        problem = f"the plugin was not loaded within {LOAD_TIMEOUT_S:g} s"
        try:
            return self._ask(request, LOAD_TIMEOUT_S, problem, "do less work when it is imported").loaded
        except PluginLoadError as error:
            if request.budget is None or not MEMORY_ERRORS.search(str(error)):
                raise
            raise type(error)(f"{error}; {spare_for_plugins(request.budget.spare)}") from None

    def scan(self, batches: Iterable[list[Item]]) -> ScanResult:
        """Test all items of the scope, however long that takes."""
        problem = f"a migration has made no progress for {PLUGIN_TEST_S} s"
        remedy = "look for an endless loop in it"
        for batch in batches:
            self._ask(Test(batch), PLUGIN_TEST_S, problem, remedy)
        result = self._ask(Finish(), PLUGIN_TEST_S, problem, remedy).result
        assert result is not None
        return result

    def _ask(self, request: Request, timeout_s: float, if_late: str, remedy: str) -> Reply:
        try:
            reply = self._exchange(request, timeout_s)
        except Starved as starved:
            raise PluginLoadError(f"{if_late}, because {starved}") from None
        except TimeoutError:
            raise PluginLoadError(f"{if_late}; {remedy}") from None
        if reply.error:
            error_type = DeliversAgain if reply.delivers_again else PluginLoadError
            raise error_type(with_source_paths(reply.error, self._copies))
        return reply


@contextmanager
def separate_process() -> Iterator[Exchange]:
    """Run `dry_load`. Time limits begin once its interpreter has started, which no plugin can speed up."""
    command = [sys.executable, "-P", "-m", "partition.versions.dry_load"]
    pipe = subprocess.PIPE
    with ExitStack() as stack:
        try:
            stderr = stack.enter_context(TemporaryFile())
            process = system.start_process(command, stdin=pipe, stdout=pipe, stderr=stderr)
            stack.callback(_end, process)
            assert process.stdout is not None
            if not system.wait_for_output(process.stdout.fileno(), START_TIMEOUT_S):
                raise TimeoutError(errno.ETIMEDOUT, f"Python did not start within {START_TIMEOUT_S} s")
        except OSError as error:
            raise PluginLoadError(
                f"the plugin could not be validated, because no process could be started: {error.strerror}"
            ) from None
        yield partial(_exchange, process, stderr)


def _end(process: subprocess.Popen[bytes]) -> None:
    with suppress(OSError), process:  # closing its input fails if it has left a request unread
        if process.returncode is None:
            system.kill_process_group(process.pid)


def _exchange(
    process: subprocess.Popen[bytes], stderr: IO[bytes], request: Request, timeout_s: float
) -> Reply:
    assert process.stdin is not None and process.stdout is not None
    waited_before_s, _ = system.cpu_wait(process.pid)
    with suppress(OSError):  # it has ended, which the missing reply shows
        write_frame(process.stdin, request)
    if not system.wait_for_output(process.stdout.fileno(), timeout_s):
        waited_s = system.cpu_wait(process.pid)[0] - waited_before_s
        if waited_s >= STARVED_SHARE * timeout_s:
            raise Starved(
                f"this machine is overloaded: the check waited {waited_s:.0f} s for a CPU core; try again "
                "when it is less busy"
            )
        raise TimeoutError
    with suppress(msgspec.DecodeError):
        return msgspec.msgpack.decode(read_frame(process.stdout), type=Reply)
    try:
        exit_reason = system.describe_exit(process.wait(timeout_s))
    except subprocess.TimeoutExpired:
        raise TimeoutError from None
    stderr.seek(max(0, stderr.seek(0, os.SEEK_END) - MAX_STDERR_BYTES))
    output = stderr.read().decode("utf-8", "replace").strip()
    quoted = f"; its last output: {output}" if output else ""
    return Reply(f"the plugin terminated the process in which it was loaded: {exit_reason}{quoted}")
