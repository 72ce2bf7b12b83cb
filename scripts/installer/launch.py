"""One call of `cs`: install what is missing, then run cs-cluster or ConnServer's own tests."""

from __future__ import annotations

import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import NoReturn

from . import InstallError, host, say
from .environment import Environment
from .needs import CommandLine

INTERRUPTED = 130


def main(clone: Path, script: str, arguments: list[str]) -> NoReturn:
    host.configure_output()
    try:
        call = Call(Environment(clone), host.as_typed(script, clone), arguments)
        if not call.can_run_here():
            call.install_and_run()
    except (InstallError, OSError) as error:
        sys.exit(f"cs: {error}")
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    call.run_here()


class Call:
    def __init__(self, environment: Environment, script: str, arguments: list[str]) -> None:
        self.environment = environment
        self.script = script
        self.may_compile = arguments[:1] == ["--compile"]
        self.line = CommandLine(arguments[1:] if self.may_compile else arguments, environment)
        self.cs_cluster = host.cs_cluster_command(environment.path)
        if not self.line.runs_own_tests():
            os.environ["CONNSERVER_CALLED_AS"] = script

    def can_run_here(self) -> bool:
        """Whether nothing has to be installed, so that the command need not wait for a second interpreter."""
        line = self.line
        if line.requested_extra or line.is_command("node join") or line.runs_own_tests():
            return False
        return not line.loads_plugins() and self.environment.runs_this_process() and self._is_installed()

    def run_here(self) -> NoReturn:
        sys.argv = [str(self.environment.cs_cluster), *self.line.arguments]
        sys.exit(import_module("connserver.cli").main())

    def install_and_run(self) -> NoReturn:
        line, environment = self.line, self.environment
        # `down` must work before an installation, which a running cluster prevents, and which can fail.
        has_command = line.is_command("down") and environment.cs_cluster.exists()
        if not (has_command and environment.has_usable_python()):
            self._install()
        if line.requested_extra:
            say(f"connserver[{line.requested_extra}] is installed")
            sys.exit(0)
        if line.runs_own_tests():
            os.chdir(environment.clone)
            os.environ["PYTHONUTF8"] = "1"  # unlike the server, the tests do not name the encodings of files
            host.hand_over([str(environment.python), "-m", "pytest", *line.arguments[1:]])
        if line.is_command("node join"):
            sys.exit(self._join())
        if line.loads_plugins():
            sys.stderr.buffer.write(self._install_libraries())
            sys.stderr.flush()
        host.hand_over([*self.cs_cluster, *line.arguments])

    def _is_installed(self) -> bool:
        return self.environment.is_installed(self.line.extras()) and self.environment.has_usable_python()

    def _install(self) -> None:
        if not self._is_installed():
            from .install import Installer

            Installer(self.environment, self.script, self.may_compile).install(self.line.extras())

    def _install_libraries(self) -> bytes:
        """Add the game's libraries. Returns a line of output if any were installed."""
        owners = self.line.library_owners()
        if not owners:
            return b""
        command = [*self.cs_cluster, "install", "--quiet", "--", *owners]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False)
        if result.returncode:  # the game may run without them
            say("continuing with the libraries that are installed")
        return result.stdout

    def _join(self) -> int:
        """The game arrives with `node join`, which fails without its libraries, and can be repeated."""
        while True:
            status = host.run_in_foreground([*self.cs_cluster, *self.line.arguments])
            if status not in (0, 1):
                return status
            has_new_libraries = bool(self._install_libraries())
            if status == 0 or (not has_new_libraries and self._is_installed()):
                return status
            say("this game needs more libraries; adding them, and joining again")
            self._install()
