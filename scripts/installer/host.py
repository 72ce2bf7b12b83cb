"""What differs between operating systems. The installer cannot use connserver.system before it installs."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from io import TextIOWrapper
from pathlib import Path
from typing import NoReturn

CAN_PROFILE = sys.platform != "win32"


def configure_output() -> None:
    """Write UTF-8, as cs-cluster does. Windows would write its ANSI code page to pipes and files."""
    needs_utf8 = sys.platform == "win32" and "PYTHONIOENCODING" not in os.environ
    if needs_utf8 and isinstance(sys.stderr, TextIOWrapper):
        sys.stderr.reconfigure(encoding="utf-8", errors="backslashreplace")


def succeeds(command: list[str]) -> bool:
    try:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:
        return False
    return result.returncode == 0


def run_in_foreground(command: list[str]) -> int:
    """Run a command to its end, and return its status. The terminal sends ^C to it too, and it decides."""
    # A handler that does nothing, because the command would inherit SIG_IGN.
    previous = {number: signal.signal(number, lambda *_: None) for number in _KEYBOARD_SIGNALS}
    try:
        status = subprocess.call(command)
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
    return status if status >= 0 else 128 - status


def _cluster_libraries(environment: Path) -> list[Path]:
    """The compiled modules of ZeroMQ, which every node has loaded."""
    files = environment.glob(f"{SITE_PACKAGES}/zmq/backend/cython/*")
    return [file for file in files if file.suffix in (".so", ".pyd")]


if sys.platform == "win32":
    import msvcrt
    import winreg

    PYTHON, CS_CLUSTER, SITE_PACKAGES = "Scripts/python.exe", "Scripts/cs-cluster.exe", "Lib/site-packages"
    PROGRAM_SUFFIX = ".exe"
    USUAL_BUILD = "the regular x64 build from python.org, also on Arm"
    _KEYBOARD_SIGNALS = (signal.SIGINT, signal.SIGBREAK)

    def as_typed(script: str, clone: Path) -> str:
        """Name the script so that both cmd.exe and PowerShell find it. PowerShell hides what was typed."""
        if script != "cs.cmd" or clone in map(Path, os.get_exec_path()):
            return script
        try:
            return min(os.path.relpath(clone), str(clone), key=len) + "\\cs.cmd"
        except ValueError:  # on another drive
            return str(clone / script)

    def cs_cluster_command(environment: Path) -> list[str]:
        return [str(environment / PYTHON), "-P", "-m", "connserver.cli"]  # one process fewer than the .exe

    def hand_over(command: list[str]) -> NoReturn:
        sys.exit(run_in_foreground(command))  # os.execv would return to the prompt at once

    def try_lock(descriptor: int) -> bool:
        os.lseek(descriptor, 1 << 30, os.SEEK_SET)  # far behind the content, which a lock makes unreadable
        try:
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        except PermissionError:
            return False
        return True

    def runs_cluster(environment: Path) -> bool:
        try:
            for library in _cluster_libraries(environment):
                library.open("r+b").close()
        except PermissionError:  # a loaded library cannot be written
            return True
        return False

    def pythons_outside_path() -> Iterator[str]:
        """Yield the Pythons in the registry (PEP 514), which is where the `py` launcher looks."""
        for hive in (winreg.HKEY_CURRENT_USER, winreg.HKEY_LOCAL_MACHINE):
            access = winreg.KEY_READ | winreg.KEY_WOW64_64KEY
            with suppress(OSError), winreg.OpenKey(hive, r"Software\Python\PythonCore", 0, access) as core:
                for index in reversed(range(winreg.QueryInfoKey(core)[0])):
                    name = winreg.EnumKey(core, index) + r"\InstallPath"
                    with suppress(OSError), winreg.OpenKey(core, name, 0, access) as key:
                        yield winreg.QueryValueEx(key, "ExecutablePath")[0]

    def as_administrator(command: list[str]) -> list[str]:
        return command

else:
    import fcntl

    PYTHON, CS_CLUSTER, SITE_PACKAGES = "bin/python", "bin/cs-cluster", "lib/*/site-packages"
    PROGRAM_SUFFIX = ""
    USUAL_BUILD = "a 64-bit build that is not free-threaded"
    _KEYBOARD_SIGNALS = (signal.SIGINT,)

    def as_typed(script: str, clone: Path) -> str:
        return script

    def cs_cluster_command(environment: Path) -> list[str]:
        return [str(environment / CS_CLUSTER)]

    def hand_over(command: list[str]) -> NoReturn:
        os.execv(command[0], command)

    def try_lock(descriptor: int) -> bool:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def runs_cluster(environment: Path) -> bool:
        if sys.platform == "darwin":  # where a framework build replaces its own name in the command line
            return any(succeeds(["/usr/sbin/lsof", str(file)]) for file in _cluster_libraries(environment))
        for pid in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208
            with suppress(OSError):
                line = os.fsdecode(Path("/proc", pid, "cmdline").read_bytes()).replace("\0", " ")
                is_node = "connserver.supervisor.forkserver" in line or " -m gossip cs:" in line
                if is_node and line.startswith(f"{environment / PYTHON} "):
                    return True
        return False

    def pythons_outside_path() -> Iterator[str]:
        """Yield where Homebrew and python.org install on macOS."""
        yield from ("/opt/homebrew/bin/python3", "/usr/local/bin/python3")

    def as_administrator(command: list[str]) -> list[str]:
        return ["sudo", "-n", *command] if os.geteuid() else command
