"""Starting child processes, reading their pipes, and learning of their exit."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import IO, TYPE_CHECKING, Any, Final, NoReturn

if TYPE_CHECKING:
    import asyncio
    import subprocess

__all__ = [
    "HAS_INHERITED_LOCKS",
    "IMPORT_TIME_FACTOR",
    "ChildWatcher",
    "PipeReader",
    "after_fork",
    "continue_as",
    "export_descriptor",
    "import_descriptor",
    "interruptible_lines",
    "kill_process_group",
    "let_child_finish",
    "start_process",
    "start_uninterruptible",
    "wait_for_output",
]

HAS_INHERITED_LOCKS: Final = sys.platform != "win32"
"""Whether a child that keeps the descriptor of a locked file also holds the lock."""
IMPORT_TIME_FACTOR: Final = 1 if sys.platform == "linux" else 5
"""Stretches time limits that include imports. Elsewhere than on Linux, no fork server has preloaded the
modules, and Windows Defender or Gatekeeper scans each new file when it is first opened."""
_READ_BYTES: Final = 1 << 16


def after_fork(callback: Callable[[], object]) -> None:
    """Call back in every child that this process forks from now on."""
    if sys.platform != "win32":
        os.register_at_fork(after_in_child=callback)


def start_uninterruptible(command: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a program with pipes. It ignores ^C, but keeps the terminal, where it may ask for a password."""
    import subprocess

    pipe = subprocess.PIPE
    if sys.platform == "win32":
        flags = subprocess.CREATE_NEW_PROCESS_GROUP
        return subprocess.Popen(command, stdin=pipe, stdout=pipe, creationflags=flags)
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)  # unlike a handler, this is inherited
    try:
        return subprocess.Popen(command, stdin=pipe, stdout=pipe)
    finally:
        signal.signal(signal.SIGINT, before)


if sys.platform == "win32":
    from connserver.system.windows.children import (
        ChildWatcher,
        PipeReader,
        continue_as,
        export_descriptor,
        import_descriptor,
        interruptible_lines,
        kill_process_group,
        let_child_finish,
        start_process,
        wait_for_output,
    )
else:

    def start_process(
        command: Sequence[str], *, keep: Sequence[int] = (), detached: bool = False, **options: Any
    ) -> subprocess.Popen[Any]:
        """Start a program out of reach of the terminal's ^C. The `options` are those of `Popen`.

        It inherits the descriptors in `keep`; see `export_descriptor`. A program that must outlive this
        process is `detached`: Windows kills the others, and what they have started, when this process exits.
        """
        import subprocess

        return subprocess.Popen(command, pass_fds=keep, start_new_session=True, **options)

    def kill_process_group(leader: int) -> None:
        """Kill a child of `start_process`, and the programs that it has started."""
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses if all are zombies
            os.killpg(leader, signal.SIGKILL)

    def let_child_finish(pid: int) -> None:
        """Do not kill this child when this process exits: it notices that, and shuts down by itself."""

    def continue_as(command: Sequence[str]) -> NoReturn:
        """Hand the terminal to another program, whose exit status becomes that of this process."""
        os.execv(command[0], list(command))

    def export_descriptor(descriptor: int) -> int:
        """The number that a child which keeps this descriptor must pass to `import_descriptor`."""
        return descriptor

    def import_descriptor(number: int) -> int:
        """Take over a descriptor from the parent. The programs that this process starts do not inherit it."""
        os.set_inheritable(number, False)
        return number

    def interruptible_lines(pipe: IO[bytes]) -> Iterator[bytes]:
        """The lines of a pipe. ^C interrupts the wait for the next one."""
        return pipe

    def wait_for_output(descriptor: int, timeout_s: float) -> bool:
        """Discard one byte from a child's pipe, or find it closed.

        Returns False after the timeout. The caller must then kill the child before it closes the pipe.
        """
        readable = select.poll()
        readable.register(descriptor, select.POLLIN)
        if not readable.poll(timeout_s * 1000):
            return False
        os.read(descriptor, 1)
        return True

    class ChildWatcher:
        """Reports the exits of children. A process can have one, on asyncio's loop in its main thread."""

        def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
            self._loop = loop
            self._watched: dict[subprocess.Popen[Any], Callable[[int], object]] = {}
            loop.add_signal_handler(signal.SIGCHLD, self._reap)

        def watch(self, process: subprocess.Popen[Any], on_exit: Callable[[int], object]) -> None:
            """Call `on_exit(status)` in the loop. Until then, no other process can get the child's pid."""
            self._watched[process] = on_exit
            self._loop.call_soon(self._reap)  # it may have exited already

        def close(self) -> None:
            """Report no more exits."""
            self._loop.remove_signal_handler(signal.SIGCHLD)
            self._watched.clear()

        def _reap(self) -> None:
            for process in list(self._watched):
                if process in self._watched and (status := process.poll()) is not None:
                    self._watched.pop(process)(status)
            if os.getpid() == 1:  # the first process of a container inherits all orphans
                with contextlib.suppress(ChildProcessError):
                    while os.waitpid(-1, os.WNOHANG)[0]:
                        pass

    class PipeReader:
        """Passes what arrives on a pipe to `on_data` in the loop, and b"" at its end.

        The caller closes the descriptor. On Windows, no other process may use the same end of the pipe.
        """

        def __init__(
            self, loop: asyncio.AbstractEventLoop, descriptor: int, on_data: Callable[[bytes], object]
        ) -> None:
            self._loop = loop
            self._descriptor = descriptor
            self._on_data = on_data
            self._is_open = True
            self._readable = select.poll()
            self._readable.register(descriptor, select.POLLIN)
            loop.add_reader(descriptor, self.poll)

        def poll(self) -> None:
            """Deliver what has arrived now, without waiting for the loop."""
            if self._is_open and self._readable.poll(0):
                if not (data := os.read(self._descriptor, _READ_BYTES)):
                    self.close()
                self._on_data(data)

        def finish(self) -> None:
            """Deliver the last output of a writer that has exited, and close."""
            self.poll()
            self.close()

        def close(self) -> None:
            """Deliver no more data."""
            if self._is_open:
                self._is_open = False
                self._loop.remove_reader(self._descriptor)
