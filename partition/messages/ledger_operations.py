"""The operations of `partition.features.ledger`. Those from `ApplyEntry` on are volatile."""

from __future__ import annotations

from typing import Literal

from partition.messages.operations import Operation
from partition.messages.payments import Delivery, OwedStep


class PlaceEntry(Operation, tag="ledger.place"):
    """Adds a packed entry in the slot that begins at `first`."""

    first: int
    entry: bytes
    is_assigned: bool = False
    """Whether an operator has chosen its player."""
    is_recorded: bool = False
    """Whether it replaces the slot's entry, because a handler has just applied it or it has come back."""
    is_readdressed: bool = False
    """Whether it is a webhook whose key was not known before. It goes back if that key has other content."""


class NoteStep(Operation, tag="ledger.step"):
    """Tells the entry in a slot that the step at `path` has committed.

    With `is_waived`, the step was not compared, and replaces all that the first run did from there on.
    `erased` has the users among its deliveries who are being erased. For `action`, see `Caller`.
    """

    slot: tuple[int, int]
    path: bytes
    deliveries: tuple[Delivery, ...]
    is_waived: bool = False
    erased: tuple[int, ...] = ()
    action: bytes = b""


class NoteFailure(Operation, tag="ledger.failure"):
    """Tells an entry that a step of its replay was parked, or given up after that."""

    step: OwedStep
    outcome: Literal["parked", "abandoned"]


class NoteUndo(Operation, tag="ledger.undo"):
    """Tells the group of `first` that an undo has reversed some actions, and has `reinstated` others."""

    first: int
    undone: frozenset[bytes]
    reinstated: frozenset[bytes]


class ApplyEntry(Operation, tag="ledger.apply"):
    """Asks a group to apply the entry with this ID, unless that has begun."""

    entry: int


class EntryStatus(Operation, tag="ledger.status"):
    """The answer to `ApplyEntry`. It is sent again when the entry has ended."""

    entry: int
    has_ended: bool
    is_delivered: bool = False
    """Whether it is a payment, and has been delivered."""
    is_uncompared: bool = False


class AskReplay(Operation, tag="replay.ask"):
    """Asks group 0 whether players may log in. `sender` is an object of the asking group."""

    sender: int


class ReplayEnded(Operation, tag="replay.ended"):
    """The answer to `AskReplay`, if they may."""
