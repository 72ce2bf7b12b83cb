"""The process `console` of a host. Its program is imported only when it starts, because few hosts run it."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from connserver.runtime.process import ProcessOptions, run_spawned

PROGRAM: Final = "connserver.cli.console.process"
"""A string, because nothing may import the command line."""


def main(options: ProcessOptions) -> int:
    """Serve until the supervisor stops this process; returns the exit status."""
    return int(import_module(PROGRAM).main(options))


if __name__ == "__main__":
    run_spawned(main)
