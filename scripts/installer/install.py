"""Creates .venv with the best Python, and adds extras to it."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from . import InstallError, host, say
from .environment import GAME_EXTRAS, Environment
from .pythons import RECOMMENDED, Python, describe, find_python
from .wheels import MissingWheelError, Pip

LOCK_POLL_INTERVAL_S = 0.1


class Installer:
    def __init__(self, environment: Environment, script: str, may_compile: bool) -> None:
        self._environment = environment
        self._script = f'"{script}"' if " " in script else script
        self._may_compile = may_compile

    def install(self, extras: list[str]) -> None:
        """Install what is missing of ConnServer and these extras. Raises InstallError."""
        environment = self._environment
        target = environment.path if environment.path.exists() else environment.clone
        if not os.access(target, os.W_OK):
            raise InstallError(
                f"cannot install, because {target} is not writable; run this as its owner, or in a clone of "
                "your own"
            )
        with self._locked():
            is_current = environment.is_installed() and environment.has_usable_python()
            python = describe(str(environment.python)) if is_current else None
            python = python or self._create()
            for extra in extras:
                if not environment.stamp(extra).exists():
                    self._add_extra(extra, python)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with self._environment.lock().open("rb", buffering=0) as file:
            if not host.try_lock(file.fileno()):
                say("another process is installing, waiting for it")
                while not host.try_lock(file.fileno()):
                    time.sleep(LOCK_POLL_INTERVAL_S)
            yield

    def _create(self) -> Python:
        environment = self._environment
        if host.runs_cluster(environment.path):
            stop = f"`{self._script} down`"
            if not environment.has_usable_python():
                stop = f"Ctrl-C, or check out its version and run {stop}; its Python cannot run this one"
            raise InstallError(
                "a cluster is running from this directory, whose files have changed. Stop the cluster with "
                f"{stop}. Or on Linux, put the new version into a directory of its own and run "
                "`./cs upgrade` there"
            )
        python = find_python()
        if not python.has_venv:
            _install_venv_module(python)
        duration = (
            "compiling can take many minutes" if self._may_compile else "this usually takes under a minute"
        )
        say(f"installing into {environment.path} with {python.path}, once; {duration}")
        self._clear()
        if subprocess.call([python.path, "-I", "-m", "venv", str(environment.path)], stdout=2):
            raise InstallError(
                f"{python.path} cannot create {environment.path}; correct what it reports above, or set "
                "PYTHON to the path of another Python"
            )
        pip = Pip(environment, python, self._may_compile)
        try:
            pip.install_lock()
        except MissingWheelError as error:
            raise self._with_remedy(error, python) from None
        pip.install_clone()
        environment.stamp().touch()
        return python

    def _clear(self) -> None:
        environment = self._environment
        markers = set(map(environment.marker, GAME_EXTRAS))
        try:
            for stamp in environment.path.glob(".made-*"):
                stamp.unlink()  # first, so that an interrupted installation does not count as complete
            if environment.python.exists() and not environment.python.is_symlink():
                # This process may be running it. Windows lets a running program be renamed, but not deleted.
                environment.python.rename(environment.path / f".retired-{time.time_ns()}")
            for entry in set(environment.path.glob("*")) - markers:
                if entry.name.startswith(".retired-"):
                    with suppress(PermissionError):
                        entry.unlink()
                elif entry.is_dir() and not entry.is_symlink():
                    shutil.rmtree(entry)
                else:
                    entry.unlink()
        except OSError as error:
            raise InstallError(
                f"cannot replace {environment.path}: {error}; close the programs that use it, such as an "
                "editor, and run the command again as its owner"
            ) from None

    def _add_extra(self, extra: str, python: Python) -> None:
        environment = self._environment
        say(f"installing the extra connserver[{extra}], once")
        try:
            Pip(environment, python, self._may_compile).install_lock(extra)
        except MissingWheelError as error:
            raise self._with_remedy(error, python) from None
        if extra in GAME_EXTRAS:
            environment.marker(extra).touch()
        environment.stamp(extra).touch()

    def _with_remedy(self, error: MissingWheelError, python: Python) -> InstallError:
        other = RECOMMENDED
        if python.platform == "macos-x86_64":
            other = "an arm64 build of Python, if this Mac has Apple silicon"
        delete = f"delete {self._environment.path} and " if self._environment.is_installed() else ""
        switch = f"{delete}set PYTHON to the path of {other}"
        if python.platform in ("win32", "win-arm64"):  # psycopg-binary has neither a wheel nor sources
            return InstallError(f"{error}; {switch}")
        build = f"install C and Rust compilers, and repeat the command as `{self._script} --compile ...`"
        if python.is_recommended:
            return InstallError(f"{error}; {build}")
        return InstallError(f"{error}. Either:\n  - {switch}; or\n  - {build}")


def _install_venv_module(python: Python) -> None:
    """Debian and Ubuntu ship it as a separate package."""
    if not shutil.which("apt-get"):
        raise InstallError(f"{python.path} lacks venv or ensurepip; set PYTHON to the path of a full Python")
    package = f"python3.{python.version[1]}-venv"
    say(f"Python's venv module is missing, installing {package}")
    try:
        for arguments in (["update", "-q"], ["install", "-yq", "--no-install-recommends", package]):
            command = host.as_administrator(["apt-get", *arguments])
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=2, check=True)
    except (OSError, subprocess.CalledProcessError):
        raise InstallError(f"the installation failed; run as root: apt-get install {package}") from None
