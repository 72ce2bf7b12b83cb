"""Runs shell scripts as root on a server, through the system's `ssh` and the user's configuration of it.

All commands share one connection, because firewalls limit logins: `ufw limit ssh` allows five in 30 seconds.

Invariant: the login shell sees only fixed scripts. Commands travel in the input, as separate words.
"""

from __future__ import annotations

import re
import shlex
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import IO, Final

from connserver.admin.deploy.session import Session, remote_words
from connserver.errors import ClusterError

SSH_FAILED: Final = 255
NEEDS_PASSWORD: Final = 77
KEEPALIVE: Final = ("-oConnectTimeout=30", "-oServerAliveInterval=15", "-oServerAliveCountMax=4")
"""These follow the user's options, because `ssh` takes the first value that it gets."""
OWN_CONNECTION: Final = "-oControlPath=none"
"""With ControlMaster, `ssh` would exit on Ctrl-C, although it was started to ignore that."""
AS_ROOT: Final = (
    '[ "$(id -u)" = 0 ] && exec "$@"; '
    f'sudo -n true 2>/dev/null || exit {NEEDS_PASSWORD}; exec sudo -n -H "$@"'
)


class ConnectionLost(ClusterError):
    """`ssh` could not connect, or its connection has ended. It has printed the reason."""


def _no_input(stream: IO[bytes]) -> None:
    pass


class Server:
    """The machine that `ssh OPTIONS DESTINATION` reaches. Its methods raise ClusterError.

    It connects for the first command, and again for the first one after a loss.
    """

    def __init__(self, destination: str, options: Sequence[str] = ()) -> None:
        if not re.fullmatch(r"[^\s-]\S*", destination):
            raise ClusterError(
                f"{destination!r} is not a destination for ssh; write it like root@example.com"
            )
        self.destination = destination
        self.host = destination.rpartition("@")[2]
        self._options = options
        self._session: Session | None = None
        self._is_guarded = False

    def read(self, script: str, *arguments: str) -> bytes:
        """Run a script, and return its output."""
        lines: list[bytes] = []
        with self._connected() as session:
            status = session.run(["sh", "-c", script, "sh", *arguments], lines.append, _no_input)
        if status:
            raise ClusterError(f"{self.destination} cannot be inspected; it must run Debian or Ubuntu")
        return b"".join(lines)

    def run(
        self, words: Sequence[str], say: Callable[[str], None], send: Callable[[IO[bytes]], None] = _no_input
    ) -> bool:
        """Run a command, and return whether it has succeeded. It must read all that `send` writes first."""
        with self._connected() as session:
            return not session.run(words, lambda line: say(line.decode(errors="replace").rstrip()), send)

    def guard(self, words: Sequence[str]) -> None:
        """Have the server run a command when this connection ends or falls silent.

        No other connection follows, because its commands would race that one.
        """
        with self._connected() as session:
            self._is_guarded = True
            session.guard(words)

    @contextmanager
    def _connected(self) -> Iterator[Session]:
        if self._session is None or not self._session.is_open:
            if self._is_guarded:
                raise self._connection_lost()
            self._session = self._log_in()
        try:
            yield self._session
        except EOFError:
            self._session.close()
            raise self._connection_lost() from None
        except BaseException:
            self._session.close()  # the rest of this command's output would be taken for the next one's
            raise

    def _log_in(self) -> Session:
        remote = shlex.join(["sh", "-c", AS_ROOT, "sh", *remote_words()])
        # A terminal, which the user's configuration can request, would garble the binary input.
        options = [*self._options, *KEEPALIVE, OWN_CONNECTION, "-T"]
        try:
            session = Session(["ssh", *options, "--", self.destination, remote])
        except FileNotFoundError:
            raise ClusterError("`ssh` is not installed; install the OpenSSH client") from None
        weakref.finalize(self, session.close)
        greeting: list[bytes] = []
        try:
            session.begin(greeting.append)
        except EOFError:
            raise self._login_error(session.exit_status(), b"".join(greeting)) from None
        return session

    def _login_error(self, status: int, greeting: bytes) -> ClusterError:
        if status == NEEDS_PASSWORD:
            return ClusterError(
                f"{self.destination} is not root, and cannot use sudo without a password; deploy as root, or "
                "give this user NOPASSWD in sudoers"
            )
        if status == SSH_FAILED or status < 0:
            return self._connection_lost()
        reason = "it must run Debian or Ubuntu, and this user needs a login shell"
        if words := greeting.decode(errors="replace").split():
            reason = f"it answers {' '.join(words)[-300:]!r}"
        return ClusterError(f"{self.destination} does not run commands; {reason}")

    def _connection_lost(self) -> ConnectionLost:
        login = shlex.join(["ssh", *self._options, self.destination])
        return ConnectionLost(f"the connection to {self.destination} has failed; check that `{login}` works")
