"""Runs shell scripts as root on a server, through the system's `ssh` and the user's configuration of it.

Invariant: a remote command consists of fixed scripts and quoted words. The names of files travel only in its
input.
"""

from __future__ import annotations

import errno
import re
import shlex
import subprocess
from collections.abc import Callable, Sequence
from typing import IO, Final

from connserver.errors import ClusterError

SSH_FAILED: Final = 255
NEEDS_PASSWORD: Final = 77
KEEPALIVE: Final = ("-oConnectTimeout=30", "-oServerAliveInterval=15", "-oServerAliveCountMax=4")
"""These follow the user's options, because `ssh` takes the first value that it gets."""
AS_ROOT: Final = (
    '[ "$(id -u)" = 0 ] && exec "$@"; '
    f'sudo -n true 2>/dev/null || exit {NEEDS_PASSWORD}; exec sudo -n -H "$@"'
)


class ConnectionLost(ClusterError):
    """`ssh` could not connect, or its connection has ended. It has printed the reason."""


def quote_answer(output: bytes) -> str:
    """Quote what a server has printed before or instead of a script's output, such as "login as admin"."""
    words = output.partition(b"\0")[0].decode(errors="replace").split()
    return f"it answers {' '.join(words)[-300:]!r}" if words else ""


def _feed(stream: IO[bytes], send: Callable[[IO[bytes]], None]) -> None:
    """If `ssh` has ended, its exit status has the reason. Windows reports a closed pipe as EINVAL."""
    try:
        with stream:
            send(stream)
    except OSError as error:
        if not isinstance(error, BrokenPipeError) and error.errno != errno.EINVAL:
            raise


class Server:
    """The machine that `ssh OPTIONS DESTINATION` reaches. Its methods raise ClusterError."""

    def __init__(self, destination: str, options: Sequence[str] = ()) -> None:
        if not re.fullmatch(r"[^\s-]\S*", destination):
            raise ClusterError(
                f"{destination!r} is not a destination for ssh; write it like root@example.com"
            )
        self.destination = destination
        self.host = destination.rpartition("@")[2]
        self._options = options

    def read(self, script: str, *arguments: str) -> bytes:
        """Run a script, and return its output."""
        with self._start(["sh", "-s", "--", *arguments]) as process:
            output, _ = process.communicate(script.encode())
        if not self._succeeded(process):
            reason = quote_answer(output) or "it must run Debian or Ubuntu"
            raise ClusterError(f"{self.destination} cannot be inspected; {reason}")
        return output

    def run(
        self,
        words: Sequence[str],
        say: Callable[[str], None],
        send: Callable[[IO[bytes]], None] = lambda stream: None,
    ) -> bool:
        """Run a command, and return whether it has succeeded. It must read all that `send` writes first."""
        with self._start(words) as process:
            assert process.stdin is not None and process.stdout is not None
            try:
                _feed(process.stdin, send)
                for line in process.stdout:
                    say(line.decode(errors="replace").rstrip())
            except BaseException:
                process.terminate()
                raise
        return self._succeeded(process)

    def _start(self, words: Sequence[str]) -> subprocess.Popen[bytes]:
        remote = shlex.join(["sh", "-c", AS_ROOT, "sh", *words])
        # A terminal, which the user's configuration can request, would garble the binary input.
        command = ["ssh", *self._options, *KEEPALIVE, "-T", "--", self.destination, remote]
        try:
            return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except FileNotFoundError:
            raise ClusterError("`ssh` is not installed; install the OpenSSH client") from None

    def _succeeded(self, process: subprocess.Popen[bytes]) -> bool:
        if process.returncode == NEEDS_PASSWORD:
            raise ClusterError(
                f"{self.destination} is not root, and cannot use sudo without a password; deploy as root, or "
                "give this user NOPASSWD in sudoers"
            )
        if process.returncode == SSH_FAILED or process.returncode < 0:
            login = shlex.join(["ssh", *self._options, self.destination])
            raise ConnectionLost(
                f"the connection to {self.destination} has failed; check that `{login}` works"
            )
        return not process.returncode
