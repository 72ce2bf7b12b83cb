"""Says how to install an extra, which is a set of optional dependencies in pyproject.toml."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path


def missing_extra(extra: str, feature: str) -> str:
    """Return the error message for a feature whose extra is not installed."""
    command = install_command(extra)
    return f"{feature} needs the extra connserver[{extra}], which is not installed; run: {command}"


def install_command(extra: str, environment: Path = Path(sys.prefix)) -> str:
    """Return the command that adds the extra to the ConnServer in this Python environment."""
    if any(environment.glob(".made-*")):  # the stamp of ./cs
        return shlex.join([str(environment.with_name("cs")), f"--install-{extra}"])
    # Naming the libraries works wherever ConnServer came from, and leaves its version alone.
    from importlib.metadata import requires

    libraries = [
        requirement.partition(";")[0].strip()
        for requirement in requires("connserver") or ()
        if f"extra == '{extra}'" in requirement
        and not (requirement.startswith("backports") and sys.version_info >= (3, 14))
    ]
    python = str(environment / "bin" / "python")
    if (environment / "pipx_metadata.json").exists():
        return shlex.join(["pipx", "inject", "connserver", *libraries])
    settings = environment / "pyvenv.cfg"
    if settings.exists() and "\nuv = " in settings.read_text():  # uv's environments have no pip
        return shlex.join(["uv", "pip", "install", "--python", python, *libraries])
    return shlex.join([sys.executable, "-m", "pip", "install", *libraries])
