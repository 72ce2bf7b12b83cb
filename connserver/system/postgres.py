"""How PostgreSQL's programs differ between systems. The package does not re-export this module."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Final, TypeAlias

from connserver.system.platform import WINDOWS

__all__ = [
    "CAN_BE_ORPHANED",
    "CONDA_PROGRAMS",
    "ENVIRONMENT",
    "FAST_SHUTDOWN",
    "IMMEDIATE_SHUTDOWN",
    "KILL",
    "RELOAD",
    "RESUME",
    "Process",
    "as_argument",
    "durable_settings",
    "finish_download",
    "installed_folders",
    "program",
    "send_signal",
    "start_program",
    "stop_appending",
    "usable_path",
]

CAN_BE_ORPHANED: Final = not WINDOWS
"""Whether a program of `start_program`, or a child of it, can outlive the process that has started it."""
CONDA_PROGRAMS: Final = "Library/bin" if WINDOWS else "bin"
"""Where conda packages install programs. On Windows their DLLs are there too, so no PATH is needed."""
FAST_SHUTDOWN: Final = signal.SIGINT
RELOAD: Final = 1  # SIGHUP, which Python lacks on Windows

if sys.platform == "win32":
    from connserver.system.windows import postgres as windows
    from connserver.system.windows.unprivileged import UnprivilegedProcess

    Process: TypeAlias = UnprivilegedProcess
    IMMEDIATE_SHUTDOWN, KILL, RESUME = 3, 9, 19  # the numbers of PostgreSQL's emulation
    _ROOT = os.environ.get("SYSTEMROOT", r"C:\Windows")
    _SYSTEM_VARIABLES = {
        "SYSTEMROOT": _ROOT,  # sockets do not work without it
        "PATH": rf"{_ROOT}\System32",
        "COMSPEC": rf"{_ROOT}\System32\cmd.exe",
        "PG_RESTRICT_EXEC": "1",  # initdb need not restart itself to give up an administrator's rights
    }
else:
    Process: TypeAlias = subprocess.Popen[bytes]
    IMMEDIATE_SHUTDOWN, KILL, RESUME = signal.SIGQUIT, signal.SIGKILL, signal.SIGCONT
    _SYSTEM_VARIABLES = {"PATH": "/usr/local/bin:/usr/bin:/bin"}

ENVIRONMENT: Final = {**_SYSTEM_VARIABLES, "LC_ALL": "C", "TZ": "UTC"}
"""The environment of the server's programs. They inherit no PG* variables and no secrets, and TZ saves initdb
the search for the time zone."""


def durable_settings() -> dict[str, str]:
    """The settings that make a commit flush the drive's cache, which is the default only on Linux."""
    if sys.platform == "win32":
        return {"wal_sync_method": "fsync"}  # fdatasync would require NTFS
    import fcntl

    return {"wal_sync_method": "fsync_writethrough"} if hasattr(fcntl, "F_FULLFSYNC") else {}


def installed_folders(major: str = "*") -> Iterator[Path]:
    """Yield the directories in which installers put the programs of one major version, or of all."""
    if WINDOWS:
        yield Path(sysconfig.get_path("data"), CONDA_PROGRAMS)
        yield from Path(os.environ.get("PROGRAMFILES", r"C:\Program Files")).glob(f"PostgreSQL/{major}/bin")
        return
    yield Path(sysconfig.get_path("scripts"))  # a conda environment installs them beside Python
    for prefix in (
        "usr/lib/postgresql/",  # Debian
        "usr/pgsql-",  # Red Hat
        "opt/homebrew/opt/postgresql@",  # Homebrew on Arm
        "usr/local/opt/postgresql@",  # and on Intel
    ):
        yield from Path("/").glob(f"{prefix}{major}/bin")


def usable_path(folder: Path) -> Path:
    """A path under which PostgreSQL can open an existing directory. OSError if there is none."""
    if sys.platform == "win32":
        return windows.usable_path(folder)
    return folder


def program(folder: Path, name: str) -> str:
    """The command that runs one of the programs in `folder`. Can raise OSError."""
    # The programs look for their files beside their own directory, so a link must lead to its parent.
    return str(usable_path(folder.parent) / folder.name / (f"{name}.exe" if WINDOWS else name))


def as_argument(text: str) -> str:
    """The argument or environment variable that a program receives as `text` in UTF-8.

    Windows converts both to its code page. With a double-byte code page, only ASCII is sure to arrive.
    """
    return text.encode().decode("mbcs", "replace") if WINDOWS else text


def start_program(command: Sequence[str], folder: Path, output: int, **account: Any) -> Process:
    """Start the server or initdb out of reach of ^C. `account` has `Popen`'s options for another account."""
    if sys.platform == "win32":  # the server refuses to run with an administrator's rights
        return UnprivilegedProcess(command, folder, ENVIRONMENT, output)
    return subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        cwd=folder,
        env=ENVIRONMENT,
        start_new_session=True,
        **account,
    )


def send_signal(process: Process, number: int, *, is_server: bool) -> None:
    """Ask a program to end. It is resumed with its children, in case SIGSTOP has suspended them."""
    if sys.platform == "win32":
        if is_server and number != KILL:
            windows.send_signal(process.pid, number)
        else:
            process.kill()
    else:
        import psutil

        process.send_signal(number)
        with contextlib.suppress(psutil.Error):
            parent = psutil.Process(process.pid)
            for child in [parent, *parent.children(recursive=True)]:
                with contextlib.suppress(psutil.Error):
                    child.send_signal(RESUME)


def stop_appending(stream: IO[bytes]) -> None:
    """Take a file out of the append mode in which pg_dump leaves its output, except on Windows."""
    if sys.platform != "win32":
        import fcntl

        fcntl.fcntl(stream, fcntl.F_SETFL, fcntl.fcntl(stream, fcntl.F_GETFL) & ~os.O_APPEND)


def finish_download(folder: Path) -> None:
    """Protect downloaded programs from other users, and from a power failure, which could leave empty files
    in a directory that looks complete."""
    if sys.platform == "win32":
        for path in folder.rglob("*"):
            # A hard link to the cache can be in use, and a header's path can be too long.
            with contextlib.suppress(PermissionError, FileNotFoundError), path.open("r+b") as file:
                os.fsync(file)
    else:
        for path in folder.rglob("*"):  # packages may contain group-writable files
            if not path.is_symlink():
                path.chmod(path.stat().st_mode & ~0o022)
        os.sync()
