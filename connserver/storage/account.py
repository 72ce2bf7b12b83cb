"""The operating system account that runs the embedded PostgreSQL.

PostgreSQL refuses to run as root, so root starts it as the system account `connserver-pg`.
"""

from __future__ import annotations

import functools
import os
import pwd
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from connserver.errors import StorageError

ACCOUNT_NAME: Final = "connserver-pg"
"""The system account under which a root supervisor runs PostgreSQL."""
ACCOUNT_ATTEMPTS: Final = 20
"""Creating the account is retried, because another program may hold the lock on the user database."""
ENVIRONMENT: Final = {"PATH": "/usr/local/bin:/usr/bin:/bin", "LC_ALL": "C", "TZ": "UTC"}
"""The environment of PostgreSQL's programs. They inherit no PG* variables and no secrets, and TZ saves initdb
the search for the time zone."""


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

    def run(self, command: Sequence[str | Path]) -> subprocess.CompletedProcess[bytes]:
        """Run a program as this account, with a timeout of 30 s."""
        return subprocess.run(
            command,
            check=False,
            capture_output=True,
            stdin=subprocess.DEVNULL,
            cwd="/",
            env=ENVIRONMENT,
            timeout=30,
            **self.drop(),
        )


def current_account() -> Account:
    """Return this process's account, even if it is root, which only the server itself refuses."""
    uid = os.geteuid()
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        return Account(f"uid {uid}", uid, os.getegid(), foreign=False, nameless=True)
    return Account(name, uid, os.getegid(), foreign=False)


def own_account() -> Account:
    """Return the server's account: this process's or, for root, the system account, created on demand."""
    if os.geteuid() != 0:
        return current_account()
    for _ in range(ACCOUNT_ATTEMPTS):
        try:
            entry = pwd.getpwnam(ACCOUNT_NAME)
        except KeyError:
            problem = create_account(ACCOUNT_NAME)
        else:
            return Account(ACCOUNT_NAME, entry.pw_uid, entry.pw_gid, foreign=True)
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
    program = shutil.which("setpriv", path="/usr/bin:/bin:/usr/sbin:/sbin")
    if program is None:
        return None
    usage = subprocess.run([program, "--help"], check=False, capture_output=True, timeout=30)
    return program if b"--pdeathsig" in usage.stdout else None
