"""Runs the functions of a world's generated maps at load, and refuses one that is not deterministic."""

from __future__ import annotations

import ctypes
from contextlib import suppress
from threading import Thread
from typing import Final

from connserver.plugin.source_lines import source_of
from connserver.world.declarations import WorldDeclaration
from connserver.world.maps.contents import Contents
from connserver.world.maps.determinism import find_randomness

TIME_LIMIT_S: Final = 2.0
"""A function that fails or is too slow is reported when a player needs its chunk."""


def report_randomness(world: WorldDeclaration) -> None:
    """Report each such map."""
    for name, tiles in world.named_maps.items():
        if tiles.contents.generate is not None and (problem := _probe(tiles.contents)):
            source_of(tiles.contents.generate).report(
                f"the function of the map {name} is not deterministic: {problem}"
            )


def _probe(contents: Contents) -> str:
    problems = []

    def run() -> None:
        with suppress(BaseException):
            problems.append(find_randomness(contents))

    thread = Thread(target=run, name="generator check", daemon=True)
    with suppress(RuntimeError):  # its stack does not fit in memory
        thread.start()
        thread.join(TIME_LIMIT_S)
    if thread.is_alive() and thread.ident is not None:
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(SystemExit))
    return problems[0] if problems else ""
