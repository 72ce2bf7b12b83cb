"""Decodes the operations in outbox messages, including those of earlier releases."""

from __future__ import annotations

from typing import Any, TypeAlias

import msgspec

from connserver.errors import WireError
from connserver.protocol.records import record_reader
from partition.messages.era_operations import AnnounceEra, CheckViewer
from partition.messages.ledger_operations import (
    ApplyEntry,
    AskReplay,
    EntryStatus,
    NoteFailure,
    NoteStep,
    NoteUndo,
    PlaceEntry,
    ReplayEnded,
)
from partition.messages.operations import (
    ActAsBot,
    Answered,
    BacklogFull,
    Borrow,
    CallObject,
    CallRoom,
    Close,
    CreateUser,
    DeleteGuest,
    EraseEvents,
    EraseUser,
    EventsDropped,
    EventsErased,
    Find,
    Hear,
    InitialStateSent,
    Join,
    Joined,
    KickUser,
    Leave,
    Lose,
    Move,
    ObjectDeleted,
    Operation,
    ProfileChanged,
    Refusal,
    ReleaseRoom,
    Removed,
    Report,
    Resume,
    Return,
    RoomHook,
    Send,
    SetRoomView,
    SetUserView,
    ShowProfile,
    Sweep,
    TellUser,
    TransactionEnded,
    Undo,
    Undone,
    UndoTransaction,
    Update,
    UpdateAsBot,
    UserDeleted,
    Wake,
    Who,
    WriteBack,
)
from partition.messages.pending_requests import PendingRequest
from partition.messages.room_operations import Detour, RemoveUser, RepeatJoinReply, SendAfterJoins, StartRoom
from partition.messages.search_operations import CursorKey, CursorKeyWanted, Matches, SearchPartitions
from partition.messages.slot_operations import PassSlot, SlotGrant, SlotReport
from partition.messages.world_operations import (
    CallEntity,
    ChunkReplicas,
    ChunksWanted,
    ClearZone,
    EntityMessage,
    Ghosts,
    GhostsWanted,
    Handover,
    LocateEntities,
    OwnerMissing,
    ReplicateState,
    SetBlockers,
    SetController,
    SetOwnership,
    SetTracked,
    Sightings,
    StartFlight,
    StateWanted,
    SyncAvatar,
)

Known: TypeAlias = (
    Join | Joined | Leave | Removed | Resume | Lose | Close | Move | Find | Report
    | Send | Who | CallRoom | Update | SetRoomView | SetUserView | EventsDropped
    | InitialStateSent | Answered | TellUser
    | KickUser | ProfileChanged | ShowProfile | ActAsBot | UpdateAsBot | Hear | CallObject | Return | Sweep
    | Wake | Undo | UndoTransaction | Undone | EraseUser | EraseEvents | EventsErased
    | Handover | CallEntity | SyncAvatar | SetController | ClearZone | Ghosts | GhostsWanted | EntityMessage
    | StartFlight | SetOwnership | OwnerMissing
    | Borrow | ReleaseRoom | WriteBack | TransactionEnded | DeleteGuest | UserDeleted
    | RoomHook | ObjectDeleted | BacklogFull | SearchPartitions | Matches | CursorKeyWanted | CursorKey
    | ChunksWanted | ChunkReplicas | SetBlockers
    | StateWanted | ReplicateState | SetTracked | LocateEntities | Sightings
    | PlaceEntry | NoteStep | NoteFailure | NoteUndo
    | CreateUser | ApplyEntry | EntryStatus | AskReplay | ReplayEnded
    | SlotReport | SlotGrant | PassSlot
    | RemoveUser | StartRoom | SendAfterJoins | RepeatJoinReply | Detour
    | AnnounceEra | CheckViewer
)  # fmt: skip


_read = record_reader(Known)


def read_operation(body: bytes) -> Operation:
    """Decode the operation in an outbox message. Raises WireError if it is invalid."""
    try:
        operation: Operation = _read(body)
        return operation
    except WireError:
        legacy = _legacy(body)
        if legacy is None:
            raise
        return legacy


# --- messages stored by earlier releases ---------------------------------------------------------------


def _legacy(body: bytes) -> Operation | None:
    """Decode a stored operation whose tag now has another format."""
    stored: Any = msgspec.msgpack.decode(body)
    op = stored.get("op") if isinstance(stored, dict) else None
    try:
        if op == "room.end":
            return Leave(stored["room"], stored["session"])
        if op in ("room.enter", "room.find"):
            fields = {**stored["sessions"][0], **stored, "op": "room.join", "number": 0}
            return msgspec.convert({**fields, "present": stored.get("present") or []}, Join)
        if op == "room.entered":
            session, place, _ = stored["sessions"][0]
            question = msgspec.convert(stored["question"], PendingRequest | None)
            error = msgspec.convert(stored["error"], Refusal | None)
            return Joined(
                session=session,
                number=0,
                room=stored["room"],
                inside=error is None,
                binding=tuple(place),
                searched=False,
                question=question,
                body=b"",
                error=error,
            )
    except KeyError, IndexError, TypeError, ValueError, msgspec.ValidationError:
        pass
    return None
