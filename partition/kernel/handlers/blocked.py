"""How a handler says that it needs data of another group, such as the tiles of a world."""

from __future__ import annotations

from typing import Protocol

from partition.messages.reruns import Chunks
from partition.objects.transaction import Blocked

NOT_LOADED = "this part of the map has not loaded yet"


class MustBorrow(Blocked):
    """The handler must run as a transaction that borrows its parameters, and these chunks."""

    def __init__(self, chunks: Chunks) -> None:
        super().__init__(0, NOT_LOADED, 100)
        self.chunks = chunks


class MustRead(Blocked):
    """The handler needs a reading of a borrowed user; see `partition.features.transactions.readings`."""

    def __init__(self, user: int, reading: str) -> None:
        super().__init__(user, f"{reading} has not read the user yet", 100)
        self.reading = reading


class DataMissing(Blocked):
    """A replica of the object has yet to arrive. With 0, the handler's next regular run takes its place.

    `is_overdue`: it has been missing for so long that clients should not wait for it.
    """

    def __init__(self, oid: int = 0, *, is_overdue: bool = False, problem: str = NOT_LOADED) -> None:
        super().__init__(oid, problem, 100)
        self.problem = problem
        self.is_overdue = is_overdue


class TimersDue(DataMissing):
    """The object is not up to date, because timers that were due before the request have yet to run."""


class Participant(Protocol):
    """State outside the store that a running handler has used, and that commits with its transaction."""

    needed: Blocked | None
    """The error that was raised in the handler, which may have caught it."""

    def write(self) -> None:
        """Add its changes to the handler's transaction, or raise Blocked."""

    def close(self) -> None:
        """End the handler's view of it, after the commit or rollback."""
