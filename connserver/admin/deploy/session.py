"""One process of `ssh`, which carries any number of commands. `session.sh` is its other end."""

from __future__ import annotations

import errno
import io
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import IO, TYPE_CHECKING, Final

from connserver import system
from connserver.admin.deploy.scripts import script

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

STATUS_MARKER: Final = b"\0connserver-status "
CHUNK_BYTES: Final = 1 << 20
HEARTBEAT_S: Final = 3.0
SILENCE_S: Final = 30
BOOTSTRAP: Final = 'read -rd "" script && exec bash --norc -c "$script" "$0" "$1"'
"""The script travels in the input, because not every login shell accepts a word with line breaks."""


def remote_words() -> list[str]:
    """The command that `ssh` must run on the server."""
    return ["bash", "--norc", "-c", BOOTSTRAP, "connserver-session", str(SILENCE_S)]


class Session:
    """Its requests raise EOFError if the connection ends before their answer."""

    def __init__(self, command: Sequence[str]) -> None:
        self._process = system.start_uninterruptible(command)
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input = self._process.stdin
        self._output = self._process.stdout
        self._lines = system.interruptible_lines(self._output)
        self._writing = threading.Lock()
        self._closed = threading.Event()

    @property
    def is_open(self) -> bool:
        """Whether `ssh` still runs."""
        return self._process.poll() is None

    def begin(self, receive: Callable[[bytes], None]) -> None:
        """Wait for the login. `receive` gets what the login shell prints."""
        with self._sending():
            self._input.write(script("session.sh").encode() + b"\0")
        self._await_status(receive)

    def run(
        self, words: Sequence[str], receive: Callable[[bytes], None], send: Callable[[IO[bytes]], None]
    ) -> int:
        """Run a command, and return its exit status. It must read all that `send` writes first."""
        with self._sending():
            self._write_request("run", words)
            chunks = _Chunks(self._input)
            with chunks:  # after an error, this keeps the buffer from being sent
                stream = io.BufferedWriter(chunks, CHUNK_BYTES)
                send(stream)
                stream.flush()
            self._input.write(b"0\n")
        return self._await_status(receive)

    def guard(self, words: Sequence[str]) -> None:
        """Have the server run a command once this session has ended, for whatever reason."""
        with self._sending():
            self._write_request("guard", words)
        self._await_status(lambda line: None)
        threading.Thread(target=self._send_heartbeats, name="ssh heartbeats", daemon=True).start()

    def exit_status(self) -> int:
        """Wait for `ssh` after the end of its output."""
        return self._process.wait()

    def close(self) -> None:
        """End the connection. A command that is running continues, unless its output fails."""
        self._closed.set()
        self._process.terminate()
        self._process.wait()
        with suppress(OSError), self._writing:
            self._input.close()
        self._output.close()

    def _write_request(self, verb: str, words: Sequence[str]) -> None:
        if any("\0" in word for word in words):
            raise ValueError("a word of a command contains a NUL")
        self._input.write(f"{verb} {len(words)}\n".encode())
        self._input.writelines(word.encode() + b"\0" for word in words)

    @contextmanager
    def _sending(self) -> Iterator[None]:
        """If `ssh` has ended, its output has the reason. Windows reports a closed pipe as EINVAL."""
        try:
            with self._writing:
                yield
                self._input.flush()
        except OSError as error:
            if not isinstance(error, BrokenPipeError) and error.errno != errno.EINVAL:
                raise

    def _await_status(self, receive: Callable[[bytes], None]) -> int:
        for line in self._lines:
            if not line.endswith(b"\n"):
                break  # cut off with the connection
            output, marker, statuses = line.partition(STATUS_MARKER)
            if output:
                receive(output)
            if marker:
                input_status, status = map(int, statuses.split())
                if input_status:  # the command has left input unread, which ends the session
                    self.close()
                return status
        raise EOFError

    def _send_heartbeats(self) -> None:
        with suppress(ValueError):  # closed since the wait
            while not self._closed.wait(HEARTBEAT_S):
                with self._sending():
                    self._input.write(b"\n")


class _Chunks(io.RawIOBase):
    """Frames the input of a command."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream

    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        chunk = memoryview(data)[:CHUNK_BYTES]
        if chunk:
            self._stream.write(b"%d\n" % len(chunk))
            self._stream.write(chunk)
        return len(chunk)
