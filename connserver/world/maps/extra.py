"""Imports the libraries of the `world` extra, or says how to install them."""

from __future__ import annotations

import importlib
import os
import shlex
import sys
from pathlib import Path
from typing import Final

from connserver.errors import PluginLoadError

LIBRARIES: Final = ("numpy", "tcod.path", *(("backports.zstd",) if sys.version_info < (3, 14) else ()))


def import_libraries() -> None:
    """Import the extra's libraries. Raises `PluginLoadError` if one is not installed."""
    # Importing numpy would start a thread with 40 MB of buffers per CPU core, all of which count against a
    # worker's memory limit. Maps use no linear algebra.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    for name in LIBRARIES:
        try:
            importlib.import_module(name)
        except ModuleNotFoundError as error:
            raise PluginLoadError(
                f"maps need the extra connserver[world], which is not installed (no module {error.name}); "
                f"on every machine of the cluster, run: {install_command(Path(sys.prefix))}"
            ) from None


def install_command(environment: Path) -> str:
    """Return the command that adds the extra to the ConnServer in this Python environment."""
    if any(environment.glob(".made-*")):  # the stamp of ./cs
        return shlex.join([str(environment.with_name("cs")), "--install-world"])
    # Naming the libraries works wherever ConnServer came from, and leaves its version alone.
    from importlib.metadata import requires

    libraries = [
        requirement.partition(";")[0].strip()
        for requirement in requires("connserver") or ()
        if "extra == 'world'" in requirement
        and not (requirement.startswith("backports") and sys.version_info >= (3, 14))
    ]
    python = str(environment / "bin" / "python")
    if (environment / "pipx_metadata.json").exists():
        return shlex.join(["pipx", "inject", "connserver", *libraries])
    settings = environment / "pyvenv.cfg"
    if settings.exists() and "\nuv = " in settings.read_text():  # uv's environments have no pip
        return shlex.join(["uv", "pip", "install", "--python", python, *libraries])
    return shlex.join([sys.executable, "-m", "pip", "install", *libraries])
