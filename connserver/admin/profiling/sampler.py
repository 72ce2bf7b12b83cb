"""Samples the stacks of one process with py-spy."""

from __future__ import annotations

import json
import math
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

from connserver import system
from connserver.admin.polling import until
from connserver.errors import ClusterError
from connserver.util.extras import missing_extra

RATE_HZ: Final = 100
TIMEOUT_S: Final = 30
"""The longest that py-spy may take to attach, or to write its samples."""
DENIALS: Final = ("permission denied", "operation not permitted", "requires root")


class Frame(NamedTuple):
    """A function call, and the line that it is executing."""

    function: str
    file: str
    line: int


Stack: TypeAlias = tuple[Frame, ...]
"""The outermost call comes first."""


class AccessDenied(ClusterError):
    """The operating system does not let py-spy read the process."""


def find_py_spy() -> str:
    """Return the path of py-spy. The environment's scripts are not on the PATH with ./cs or pipx."""
    program = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if program is None:
        raise ClusterError(missing_extra("debug", "`cs-cluster profile`"))
    return program


class Sampler:
    """One run of py-spy, whose files are in `folder`. `name` is that of the sampled process."""

    def __init__(self, name: str, pid: int, seconds: float, folder: Path) -> None:
        self._name = name
        self._output = folder / f"{pid}.json"
        self._log = folder / f"{pid}.log"
        options = [
            "--nonblocking",  # by default, py-spy suspends the process for every sample
            "--idle",  # a handler that waits for a file or socket delays its group too
            f"--duration={math.ceil(seconds) + TIMEOUT_S}",  # ends py-spy if this command is killed
            *(f"--pid={pid}", f"--rate={RATE_HZ}", "--format=speedscope", f"--output={self._output}"),
        ]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [find_py_spy(), "record", *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait_until_attached(self) -> None:
        """Raise AccessDenied or ClusterError if py-spy cannot sample the process."""
        until(time, lambda: self._is_attached() or self._process.poll() is not None, TIMEOUT_S)
        if self._is_attached():
            return
        message = " ".join(self._log.read_text("utf-8", "replace").split()) or "it does not respond"
        if any(denial in message.lower() for denial in DENIALS):
            raise AccessDenied(f"py-spy may not read the memory of {self._name}")
        raise ClusterError(f"py-spy cannot sample {self._name}: {message}")

    def _is_attached(self) -> bool:
        return b"Sampling process" in self._log.read_bytes()

    def stop(self) -> None:
        """Ask py-spy to write its samples and exit. It also does so when the sampled process exits."""
        self._process.send_signal(signal.SIGINT)

    def stacks(self) -> Counter[Stack]:
        """After `stop`, return how often each stack was seen, in any thread."""
        stacks = Counter[Stack]()
        # There is no complete file if py-spy was stopped before its first sample, or was killed.
        with suppress(subprocess.TimeoutExpired, FileNotFoundError, ValueError):
            self._process.wait(TIMEOUT_S)
            recording = json.loads(self._output.read_text("utf-8", "replace"))
            frames = [Frame(row["name"], row["file"], row["line"]) for row in recording["shared"]["frames"]]
            for thread in recording["profiles"]:
                stacks.update(tuple(frames[index] for index in sample) for sample in thread["samples"])
        return stacks

    def close(self) -> None:
        """End py-spy if it is still running."""
        self._process.kill()
        self._process.wait()


def access_remedy(cluster_file: Path, state_dir: Path) -> str:
    """Say what the user must do after AccessDenied."""
    if system.ptrace_scope() == system.PTRACE_DISABLED:
        return "kernel.yama.ptrace_scope is 3; set it to 1 in /etc/sysctl.d, and reboot"
    if system.is_root():
        return (
            "run the command as the cluster's user, or give this container the capability SYS_PTRACE "
            "(docker run --cap-add SYS_PTRACE)"
        )
    selection = ["--cluster", str(cluster_file), "--state-dir", str(state_dir)]
    return f"run: sudo {shlex.join([sys.executable, '-BPm', 'connserver.cli', *selection, 'profile'])}"
