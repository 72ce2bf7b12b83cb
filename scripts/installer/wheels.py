"""Runs pip in .venv, and tells a missing wheel from a package index that cannot be reached."""

from __future__ import annotations

import re
import subprocess
import sys

from . import InstallError
from .environment import Environment
from .pythons import Python

# --no-deps because the locks are complete, --no-compile because Python compiles on import: twice as fast.
INSTALL = ("install", "--no-deps", "--no-compile", "--no-warn-script-location")
ONLY_WHEELS = "--only-binary=:all:"
NOT_FOUND = re.compile(r"No matching distribution found for ([\w.-]+)==([\w.!+]+)")
UNREACHABLE = re.compile(r"Could not fetch URL \S+ (?!404)")
LISTS_OF_VERSIONS = ("ERROR: Could not find a version", "ERROR: Ignored the following")
ORJSON_SCRIPT = "connserver/admin/deploy/orjson_wheel.py"


class MissingWheelError(InstallError):
    """The package index has the locked version of a library, but no wheel of it for this Python."""


class Pip:
    def __init__(self, environment: Environment, python: Python, may_compile: bool) -> None:
        self._environment = environment
        self._python = python
        self._may_compile = may_compile
        # -I, because pip would count a library on the PYTHONPATH as installed.
        self._command = [str(environment.python), "-I", "-X", "utf8", "-m", "pip"]
        self._command += ["--disable-pip-version-check", "--no-color"]

    def install_lock(self, extra: str | None = None) -> None:
        environment = self._environment
        if self._python.glibc and not extra:
            # After a failure, the installation of the whole lock compiles orjson or explains the cause.
            script = environment.clone / ORJSON_SCRIPT
            subprocess.call([str(environment.python), "-I", str(script), str(environment.lock())], stdout=2)
        options = ["--prefer-binary"] if self._may_compile else ["-q", ONLY_WHEELS]
        self._run(*INSTALL, *options, "--require-hashes", "-r", str(environment.lock(extra)))

    def install_clone(self) -> None:
        self._run(*INSTALL, "-q", "--no-build-isolation", "-e", str(self._environment.clone))

    def _run(self, *arguments: str) -> None:
        """Run pip, with its output on standard error."""
        not_found = None
        with subprocess.Popen(
            [*self._command, *arguments], stdout=2, stderr=subprocess.PIPE, encoding="utf-8", errors="replace"
        ) as process:
            for line in process.stderr or ():
                if match := NOT_FOUND.search(line):
                    not_found = match
                elif not line.startswith(LISTS_OF_VERSIONS):
                    sys.stderr.write(line)
        if not_found:
            raise self._explain(not_found[1], not_found[2])
        if process.returncode:
            raise InstallError("pip failed; correct what it reports above, and run the command again")

    def _explain(self, name: str, version: str) -> InstallError:
        """pip's error is the same without a wheel and without a network. Only its verbose log differs."""
        options = ["-vv", "--dry-run", "--retries=0", "--no-input", ONLY_WHEELS, f"{name}=={version}"]
        result = subprocess.run([*self._command, *INSTALL, *options], capture_output=True, check=False)
        log = result.stdout.decode(errors="replace")
        any_file = re.sub(r"[-_.]+", "[-_.]", name) + r"-(\d[\w.!+]*?)(?:\.tar\.gz|\.zip|-\S+\.whl)"
        offered = re.findall(any_file, log, re.IGNORECASE)
        is_conclusive = result.returncode and not UNREACHABLE.search(log)
        if is_conclusive and version in offered:
            return MissingWheelError(f"{name} {version} has no wheel for {self._python.kind}")
        if is_conclusive and offered:
            return InstallError(
                f"the package index does not offer {name} {version}; if pip uses a mirror, update the mirror"
            )
        return InstallError(
            f"cannot get {name} {version} from the package index; check the network, and pip's index, proxy "
            "and certificates (`pip config list`), then run the command again"
        )
