"""Checks for an extra, a set of optional dependencies in pyproject.toml, and says how to install it."""

from __future__ import annotations

import importlib
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from connserver import system
from connserver.errors import PluginLoadError

_missing: dict[str, str] = {}
"""By extra, the module that the last attempt did not find."""


def require_extra(
    extra: str, features: str, modules: Sequence[str], find: Callable[[str], object] = importlib.import_module
) -> None:
    """Raise `PluginLoadError` unless `find` finds all `modules` of an extra, which `features` need."""
    # A worker retries while pip installs. A half-installed numpy can never be imported again by the process
    # that has tried it, so after a failure another process tries first.
    if extra not in _missing or _imports_in_subprocess(modules):
        _missing.pop(extra, None)
        try:
            for name in modules:
                if find(name) is None:
                    raise ModuleNotFoundError(name=name)
        except ModuleNotFoundError as error:
            _missing[extra] = str(error.name)
    if extra in _missing:
        raise PluginLoadError(
            f"{features} need the extra connserver[{extra}], which is not installed (no module "
            f"{_missing[extra]}); on every machine of the cluster, run: {install_command(extra)}"
        )


def _imports_in_subprocess(modules: Sequence[str]) -> bool:
    importlib.invalidate_caches()
    command = [sys.executable, "-P", "-c", f"import {', '.join(modules)}"]
    return not subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode


def missing_extra(extra: str, feature: str) -> str:
    """Return the error message for a feature whose extra is not installed."""
    command = install_command(extra)
    return f"{feature} needs the extra connserver[{extra}], which is not installed; run: {command}"


def install_command(extra: str, environment: Path = Path(sys.prefix)) -> str:
    """Return the command that adds the extra to the ConnServer in this Python environment."""
    if any(environment.glob(".made-*")):  # the stamp of ./cs
        return system.shell_words(environment.with_name(system.script_name("cs")), f"--install-{extra}")
    # Naming the libraries works wherever ConnServer came from, and leaves its version alone.
    from importlib.metadata import requires

    libraries = [
        requirement.partition(";")[0].strip()
        for requirement in requires("connserver") or ()
        if f"extra == '{extra}'" in requirement
    ]
    python = system.environment_python(environment)
    if (environment / "pipx_metadata.json").exists():
        return system.shell_words("pipx", "inject", "connserver", *libraries)
    settings = environment / "pyvenv.cfg"
    if settings.exists() and b"\nuv = " in settings.read_bytes():  # uv's environments have no pip
        return system.shell_words("uv", "pip", "install", "--python", python, *libraries)
    return system.shell_words(sys.executable, "-m", "pip", "install", *libraries)
