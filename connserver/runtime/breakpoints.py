"""What `breakpoint()` does in a server process, and how workers talk to `cs-cluster dev --debug`.

A worker connects to `Locations.debug_socket`, and sends one of these lines:

* `PRIMARY GROUP`: the worker executes this group for as long as the connection lasts. Its event loop answers
  the line PING with an empty line, and LISTEN with the port of debugpy or an error message.
* `PDB` or `IDE`: the worker wants to stop in that debugger. `dev` answers with an empty line, or disconnects
  to make it continue. After PDB, the connection is the prompt's input and output.
"""

from __future__ import annotations

import sys
from functools import cache
from pathlib import Path
from typing import Final

from connserver import telemetry

PRIMARY: Final = b"primary"
PING: Final = b"ping\n"
LISTEN: Final = b"listen\n"
PDB: Final = b"pdb\n"
IDE: Final = b"ide\n"

log = telemetry.get_logger(__name__)


def ignore_breakpoints() -> None:
    """Make `breakpoint()` only log a warning, once for each line, because this process has no terminal."""

    @cache
    def warn(file: str, line: int) -> None:
        log.warning(
            "breakpoint.ignored",
            message=f"{Path(file).name}:{line}: breakpoint() was ignored, because it stops only in callbacks "
            "under `cs-cluster dev --debug`; use that command, or remove the line",
        )

    def hook(*_arguments: object, **_options: object) -> None:
        frame = sys._getframe(1)
        warn(frame.f_code.co_filename, frame.f_lineno)

    sys.breakpointhook = hook
