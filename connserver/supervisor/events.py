"""The events and effects of the process tree (`tree`)."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from connserver.supervisor.plan import ProcessSpec

LEFT_DOWN: Final = "process.left_down"
"""The LogNote event for a process that crashed too often and is not restarted for now."""
LACKS_MEMORY: Final = "process.out_of_memory"
"""The LogNote event for a worker whose group does not fit into memory, and which is not restarted for now."""

# --- events -------------------------------------------------------------------------------------


class Start(Struct, frozen=True):
    """Start everything."""


class Forked(Struct, frozen=True):
    """The process requested by Spawn exists."""

    name: str
    pid: int


class BecameReady(Struct, frozen=True):
    """The process has reported that it is ready. `problem` says why its work fails nevertheless."""

    name: str
    pid: int
    endpoint: str
    problem: str = ""
    code: str = ""


class Waiting(Struct, frozen=True):
    """The process has reported what it waits for."""

    name: str
    pid: int
    reason: str
    code: str = ""


class Measured(Struct, frozen=True):
    """A process has reported fields of the `HostUsage`. The shell only passes them on."""

    usage: dict[str, object]


class Needs(Struct, frozen=True):
    """A worker has estimated the bytes of memory that its objects need. Only the shell uses that."""

    name: str
    objects_memory: int


class Exited(Struct, frozen=True):
    """The process has exited, or could not be started (pid 0). `reason` is a message for the operator.

    `restart_requested`: its exit status asks for an immediate restart. `out_of_memory`: `reason` describes a
    shortage. `in_handler`: it is a worker, and was running a plugin's handler.
    """

    name: str
    pid: int
    reason: str
    restart_requested: bool = False
    status: int = 0
    out_of_memory: bool = False
    in_handler: bool = False


class Replanned(Struct, frozen=True):
    """The plan has changed: start the new processes, and stop and forget the removed ones.

    A changed spec of a running process takes effect at its next start.
    """

    specs: tuple[ProcessSpec, ...]


class RestartRequested(Struct, frozen=True):
    """Restart these processes, including failed ones."""

    names: tuple[str, ...]


class StopRequested(Struct, frozen=True):
    """Stop everything; `at_once`: kill the workers and gateways, which need not save anything."""

    at_once: bool = False


class Ticked(Struct, frozen=True):
    """Time has passed."""


SupervisorEvent = (
    Start | Forked | BecameReady | Waiting | Exited | Replanned | RestartRequested | StopRequested | Ticked
)


# --- effects ------------------------------------------------------------------------------------


class Spawn(Struct, frozen=True):
    """Start this process; Forked or Exited follows."""

    name: str


class Signal(Struct, frozen=True):
    """Send SIGTERM, or SIGKILL when `hard`."""

    name: str
    pid: int
    hard: bool


class LogNote(Struct, frozen=True):
    """Write this to the log, for the operator."""

    event: str
    name: str
    detail: str


class TableChanged(Struct, frozen=True):
    """The table of processes has changed."""


class AllStopped(Struct, frozen=True):
    """All processes have exited and none will start."""


SupervisorEffect = Spawn | Signal | LogNote | TableChanged | AllStopped
