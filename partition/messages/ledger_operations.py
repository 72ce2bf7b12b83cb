"""The operations of `partition.features.ledger`. All but `PlaceEntry` are volatile."""

from __future__ import annotations

from partition.messages.operations import Operation


class PlaceEntry(Operation, tag="ledger.place"):
    """Adds a packed payment in the slot that begins at `first`."""

    first: int
    entry: bytes
    is_assigned: bool = False
    """Whether an operator has chosen its player."""


class ApplyEntry(Operation, tag="ledger.apply"):
    """Asks a group to apply the entry with this ID, unless that has begun."""

    entry: int


class EntryStatus(Operation, tag="ledger.status"):
    """The answer to `ApplyEntry`. It is sent again when the entry has ended."""

    entry: int
    has_ended: bool


class AskReplay(Operation, tag="replay.ask"):
    """Asks group 0 whether players may log in. `sender` is an object of the asking group."""

    sender: int


class ReplayEnded(Operation, tag="replay.ended"):
    """The answer to `AskReplay`, if they may."""
