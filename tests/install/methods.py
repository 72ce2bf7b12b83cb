"""The documented ways to install ConnServer, each into an empty environment that cannot see the checkout."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from scripts.installer.wheels import ORJSON_SCRIPT
from tests.support.ports import free_ports
from tests.support.shared import once

ROOT = Path(__file__).resolve().parents[2]
TOOLS = Path(sys.executable).parent
UV, PIPX = TOOLS / "uv", TOOLS / "pipx"
PRIVATE_FILES = (
    "my-game/plugin/main.py",
    "cluster.secret",
    "deploy/docker/secrets/dsn",
    "deploy/docker/.env",
    "deploy/key.pem",
    "plugins/a.secret",
)
"""What a user may keep in a clone, and no package may contain."""


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    """Run a command without this environment's Python settings; returns its output."""
    inherited = {
        k: v for k, v in os.environ.items() if not re.match("PYTHON|PYTEST|VIRTUAL_ENV|CS_|CONNSERVER", k)
    }
    done = subprocess.run(
        command, cwd=cwd, env=inherited | variables, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    assert done.returncode == 0, f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}"
    return done.stdout


def repository() -> Path:
    """A Git repository with the working tree's files, including changes that are not committed."""

    def create(target: Path) -> None:
        for name in run("git", "ls-files", "-z", "-co", "--exclude-standard", cwd=ROOT).split("\0"):
            if (ROOT / name).is_file():
                (target / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, target / name)
        identity = ("-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
        for command in (("init", "-q"), ("add", "-A"), (*identity, "commit", "-qm", "test")):
            run("git", *command, cwd=target)

    return once("repository", create)


def package(pattern: str) -> Path:
    """A wheel or sdist of the server or the client. The directory that it was built in is gone."""

    def build(target: Path) -> None:
        source = shutil.copytree(repository(), target / "source")
        for name in PRIVATE_FILES:
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_text("private")
        for project in (source, source / "clients" / "python"):  # uv builds each wheel from its sdist
            run(UV, "build", "-q", "--python", sys.executable, "-o", target, project, cwd=target)
        run(UV, "build", "-q", "--python", sys.executable, "--wheel", "-o", target / "direct", cwd=source)
        shutil.rmtree(source)

    (artifact,) = once("packages", build).glob(pattern)
    return artifact


@dataclass(frozen=True)
class Installation:
    """`environment`: the virtual environment. `command`: the cs-cluster that the user would have in PATH."""

    environment: Path
    command: Path

    @property
    def python(self) -> Path:
        return self.environment / "bin" / "python"

    def play_first_game(self, directory: Path) -> None:
        script = shutil.copy(ROOT / "tests" / "smoke" / "first_game.py", directory)
        state, port = str(directory / "state"), str(free_ports(3)[0])
        run(self.python, "-I", script, self.command, port, cwd=directory, CS_STATE_DIR=state)


def with_pip(source: str | Path, python: str, directory: Path) -> Installation:
    environment = directory / "env"
    run(python, "-m", "venv", environment, cwd=directory)
    # As the manual says for an older glibc; otherwise pip would compile it.
    run(
        environment / "bin" / "python",
        "-I",
        ROOT / ORJSON_SCRIPT,
        ROOT / "requirements/base.lock",
        cwd=directory,
    )
    run(environment / "bin" / "pip", "install", "-q", source, cwd=directory)
    return Installation(environment, environment / "bin" / "cs-cluster")


def with_pipx(python: str, directory: Path) -> Installation:
    places = {f"PIPX_{name.upper()}": str(directory / name) for name in ("home", "bin_dir", "man_dir")}
    places["PIPX_DEFAULT_BACKEND"] = "pip"  # pipx would use the uv of this environment
    run(PIPX, "install", "--python", python, repository(), cwd=directory, **places)
    return Installation(directory / "home" / "venvs" / "connserver", directory / "bin_dir" / "cs-cluster")


def with_uv_tool(python: str, directory: Path) -> Installation:
    places = {"UV_TOOL_DIR": str(directory / "tools"), "UV_TOOL_BIN_DIR": str(directory / "bin")}
    run(UV, "tool", "install", "-q", "--python", python, repository(), cwd=directory, **places)
    return Installation(directory / "tools" / "connserver", directory / "bin" / "cs-cluster")


METHODS: dict[str, Callable[[str, Path], Installation]] = {
    "wheel": lambda *where: with_pip(package("direct/connserver-*.whl"), *where),
    "sdist": lambda *where: with_pip(package("connserver-*.tar.gz"), *where),
    "git": lambda *where: with_pip(f"git+{repository().as_uri()}", *where),
    "pipx": with_pipx,
    "uv-tool": with_uv_tool,
}
"""Name → a function that installs with this Python into this directory."""
