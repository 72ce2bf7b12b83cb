"""Imports the libraries of the `world` extra, or says how to install them."""

from __future__ import annotations

import importlib
import os
import sys
from typing import Final

from connserver.errors import PluginLoadError
from connserver.util.extras import install_command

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
                f"on every machine of the cluster, run: {install_command('world')}"
            ) from None
