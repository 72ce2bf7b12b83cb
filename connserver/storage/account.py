"""The operating system account that runs the embedded PostgreSQL.

PostgreSQL refuses to run as root, so root starts it as the system account `connserver-pg`.
"""

from __future__ import annotations

import functools
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from connserver import system
from connserver.errors import StorageError
from connserver.system import postgres

ACCOUNT_NAME: Final = "connserver-pg"
"""The system account under which a root supervisor runs PostgreSQL."""
ACCOUNT_ATTEMPTS: Final = 20
"""Creating the account is retried, because another program may hold the lock on the user database."""


class Account(Struct, frozen=True):
    """The account that PostgreSQL runs as.

    `foreign`: it differs from this process's account. `nameless`: it has no entry in /etc/passwd, as in a
    container that runs under a numeric uid.
    """

    name: str
    uid: int
    gid: int
    foreign: bool
    nameless: bool = False

    def drop(self) -> dict[str, Any]:
        """Return the `subprocess` arguments that start a child as this account."""
        return {"user": self.uid, "group": self.gid, "extra_groups": []} if self.foreign else {}

    def can_enter(self, folder: Path) -> bool:
        """Whether this account can enter a directory that this process can."""
        return not self.foreign or self.run(["test", "-x", folder]).returncode == 0

    def run(self, command: Sequence[str | Path]) -> subprocess.CompletedProcess[bytes]:
        """Run a program as this account, with a timeout of 30 s."""
        return subprocess.run(
            command,
            check=False,
            capture_output=True,
            stdin=subprocess.DEVNULL,
            cwd="/",
            env=postgres.ENVIRONMENT,
            timeout=30,
            **self.drop(),
        )


def current_account() -> Account:
    """Return this process's account, even if it is root, which only the server itself refuses."""
    uid = system.user_id()
    gid = system.group_id()
    entry = system.find_account(uid)
    return Account(entry.name if entry else f"uid {uid}", uid, gid, foreign=False, nameless=entry is None)


def own_account() -> Account:
    """Return the server's account: this process's or, for root, the system account, created on demand."""
    if not system.is_root():
        return current_account()
    for _ in range(ACCOUNT_ATTEMPTS):
        if entry := system.find_account(ACCOUNT_NAME):
            return Account(ACCOUNT_NAME, entry.uid, entry.gid, foreign=True)
        problem = create_account(ACCOUNT_NAME)
        time.sleep(0.1)
    raise StorageError(
        f"PostgreSQL cannot run as root, and the account {ACCOUNT_NAME} for it cannot be created: "
        f"{problem}. Start the cluster as another user, or create the account (`useradd --system "
        f"--user-group --no-create-home {ACCOUNT_NAME}`), or set [storage] dsn to your own PostgreSQL"
    )


def create_account(name: str) -> str:
    """Try to create a system account; returns an error message, or ""."""
    program = shutil.which("useradd", path="/usr/sbin:/sbin:/usr/bin:/bin")
    if program is None:
        return "there is no useradd"
    command = [program, "--system", "--user-group", "--no-create-home", "--home-dir", "/nonexistent"]
    result = subprocess.run(
        [*command, "--shell", "/usr/sbin/nologin", name],
        check=False,
        capture_output=True,
        stdin=subprocess.DEVNULL,
        timeout=30,
    )
    return result.stderr.decode("utf-8", "replace").strip() if result.returncode else ""


@functools.cache
def death_signal_program() -> str | None:
    """Return the path of `setpriv` if it can set a child's parent-death signal, else None."""
    if not postgres.CAN_BE_ORPHANED:
        return None
    program = shutil.which("setpriv", path="/usr/bin:/bin:/usr/sbin:/sbin")
    if program is None:
        return None
    usage = subprocess.run([program, "--help"], check=False, capture_output=True, timeout=30)
    return program if b"--pdeathsig" in usage.stdout else None
