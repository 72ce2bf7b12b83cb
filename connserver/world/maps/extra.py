"""Imports the libraries of the `world` extra, or says how to install them."""

from __future__ import annotations

from typing import Final

from connserver import system
from connserver.util.extras import require_extra

LIBRARIES: Final = ("numpy", "tcod.path")


def import_libraries() -> None:
    """Import the extra's libraries. Raises `PluginLoadError` if one is not installed."""
    system.limit_library_threads()  # maps are also used outside of workers, and need no linear algebra
    require_extra("world", "maps", LIBRARIES)
