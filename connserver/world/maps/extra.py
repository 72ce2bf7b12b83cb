"""Imports the libraries of the `world` extra, or says how to install them."""

from __future__ import annotations

import importlib
import subprocess
import sys
from typing import Final

from connserver import system
from connserver.errors import PluginLoadError
from connserver.util.extras import install_command

LIBRARIES: Final = ("numpy", "tcod.path", *(("backports.zstd",) if sys.version_info < (3, 14) else ()))

_missing: list[str | None] = []
"""The module that the last attempt did not find, if it has failed."""


def import_libraries() -> None:
    """Import the extra's libraries. Raises `PluginLoadError` if one is not installed."""
    system.limit_library_threads()  # maps are also used outside of workers, and need no linear algebra
    # A worker retries while pip installs. A half-installed numpy can never be imported again by the process
    # that has tried it, so after a failure another process tries first.
    if not _missing or _imports_in_subprocess():
        _missing.clear()
        try:
            for name in LIBRARIES:
                importlib.import_module(name)
        except ModuleNotFoundError as error:
            _missing.append(error.name)
    if _missing:
        raise PluginLoadError(
            f"maps need the extra connserver[world], which is not installed (no module {_missing[0]}); "
            f"on every machine of the cluster, run: {install_command('world')}"
        )


def _imports_in_subprocess() -> bool:
    importlib.invalidate_caches()
    command = [sys.executable, "-P", "-c", f"import {', '.join(LIBRARIES)}"]
    return not subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode
