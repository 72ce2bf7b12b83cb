"""What the archiver's machine returns: outcomes for the worker, actions for the thread, and its status."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.cluster.states import ArchiveStateName
from partition.archive.pending_causes import Causes


# --- outcomes for the worker ------------------------------------------------------------------------
class Flushed(Struct, frozen=True):
    """Everything up to `op` is in PostgreSQL."""

    op: int


class Deposed(Struct, frozen=True):
    """PostgreSQL has a newer view or era: another worker is primary. Nothing is written until `promote`."""

    view: int
    era: int


class Behind(Struct, frozen=True):
    """PostgreSQL has more operations of this group than were added here; the archiver waits."""

    archived_op: int


class Down(Struct, frozen=True):
    """PostgreSQL refuses writes or cannot be reached; reported once per outage. The archiver keeps trying."""

    error: str


class WentBack(Struct, frozen=True):
    """PostgreSQL has fewer operations than before, such as after restoring a backup: call `readd_all`."""

    archived_op: int


class Overflowed(Struct, frozen=True):
    """Images up to `op` were dropped because PostgreSQL was down for too long: call `readd_all`."""

    op: int


class RoundBegan(Struct, frozen=True):
    """The cluster has entered this round (see `partition.objects.rounds`), and the group must follow."""

    round: int


class Woke(Struct, frozen=True):
    """The other groups' archivers must connect: this one is no longer idle, or a round waits for them."""


Outcome = Flushed | Deposed | Behind | Down | WentBack | Overflowed | RoundBegan | Woke


# --- actions for the thread ----------------------------------------------------------------------
class Open(Struct, frozen=True):
    """Connect and read the group's row, then call `opened` or `failed`."""


class Write(Struct, frozen=True):
    """Write these images in one fenced transaction, then call `written`, `refused`, `went_back` or `failed`.

    PostgreSQL must already have everything up to `expected_op`. With `whole`, the images are the entire
    group, and other rows in its range are deleted. All images belong to `round`. `causes` explains the
    changes, and is None if the history is disabled.
    """

    op: int
    view: int
    expected_op: int
    images: Iterable[Image]
    whole: bool
    round: int = 0
    causes: Sequence[Causes] | None = None


class Close(Struct, frozen=True):
    """Close the connection."""


class Check(Struct, frozen=True):
    """Check that the connection is alive, and call `failed` if it is not."""


class Finish(Struct, frozen=True):
    """Close the connection and end the thread."""


Action = Open | Write | Check | Close | Finish


class GroupRow(Struct, frozen=True):
    """A group's row in `partition_groups`."""

    era: int
    view: int
    archived_op: int


class ArchiveStatus(Struct, frozen=True):
    """The state of a group's archiver, for `status`; `error` contains no passwords."""

    state: ArchiveStateName
    archived_op: int
    lag_ops: int
    dirty_objects: int
    dirty_bytes: int
    error: str
