"""Finds the object that an operation is addressed to, so that it can be rerouted after a split."""

from __future__ import annotations

from collections.abc import Iterator

from connserver.protocol.ids import Groups, named_id, object_id
from connserver.protocol.records import pack_record, replace
from connserver.protocol.watch_rooms import room_id
from partition.messages import operations as op
from partition.messages import world_operations as world
from partition.messages.decoding import read_operation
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
from partition.messages.room_operations import Detour, RemoveUser, RepeatJoinReply, SendAfterJoins, StartRoom
from partition.messages.search_operations import CursorKey, CursorKeyWanted, Matches, SearchPartitions
from partition.messages.slot_operations import PassSlot, SlotGrant, SlotReport


def receiver_of(operation: op.Operation) -> int | None:
    """Return the object whose group gets an operation, or None if it is not addressed to an object."""
    match operation:
        case (
            op.Join() | op.Leave() | op.Resume() | op.Lose() | op.Close() | op.ReleaseRoom() | op.RoomHook()
            | op.ShowProfile() | op.Send() | op.Who() | op.CallRoom() | op.Update() | op.SetRoomView()
            | RemoveUser() | StartRoom() | SendAfterJoins() | RepeatJoinReply()
        ):  # fmt: skip
            return room_id(operation.room)
        case op.Joined() | op.Removed() | op.SetUserView() | op.Hear() | op.TransactionEnded():
            return operation.session
        case Detour():
            return operation.route[0]
        case op.Find() | op.Report():
            return operation.search
        case op.Move() | op.TellUser() | op.InitialStateSent() | op.KickUser() | op.ProfileChanged():
            return operation.user
        case op.Answered():
            return operation.question.session
        case op.ActAsBot() | op.UpdateAsBot() | op.EraseUser() | op.UserDeleted() | op.CreateUser():
            return named_id("user", operation.name)
        case op.CallObject():
            return operation.target
        case op.Borrow() | op.WriteBack():
            return operation.to.stored_id
        case op.Return():
            return operation.continuation
        case world.Handover():
            return operation.body or operation.entity
        case world.CallEntity():
            return operation.body or operation.call.target
        case world.SyncAvatar() | world.SetTracked() | op.DeleteGuest() | op.BacklogFull():
            return operation.user
        case world.SetController():
            return operation.body
        case (
            world.ClearZone()
            | world.Ghosts()
            | world.GhostsWanted()
            | world.EntityMessage()
            | world.StartFlight()
            | world.OwnerMissing()
        ):
            return named_id("room", operation.zone)
        case world.ChunksWanted():
            return operation.checksums[0][0]
        case world.LocateEntities():
            return operation.entities[0][1]
        case world.ChunkReplicas() | world.Sightings() | op.ObjectDeleted():
            return operation.to
        case world.SetOwnership():
            return operation.holder
        case world.StateWanted():
            return operation.oid
        case CheckViewer():
            return operation.session
        case world.ReplicateState() | AnnounceEra():
            return object_id(operation.first, 0)
        case world.SetBlockers():
            return operation.chunk
        case op.Sweep():
            return object_id(operation.partition, 0)
        case op.Undo():
            return operation.reversals[operation.at].oid
        case op.UndoTransaction():
            return operation.parts[operation.at].to.stored_id
        case op.EraseEvents() | PlaceEntry() | NoteUndo():
            return operation.first
        case NoteStep():
            return operation.slot[0]
        case NoteFailure():
            return operation.step.slot[0]
        case op.Undone() | op.EventsErased():
            return operation.record
        case ApplyEntry() | EntryStatus() | AskReplay() | ReplayEnded():
            return None
        case SearchPartitions() | Matches() | CursorKeyWanted() | CursorKey():
            return None
        case SlotReport() | SlotGrant() | PassSlot():
            return None
        case _:
            assert isinstance(operation, op.EventsDropped | op.Wake), operation
            return None


def call_of(operation: object) -> op.CallObject | None:
    """Return the call that an operation is or carries."""
    if isinstance(operation, op.Borrow | world.CallEntity):
        return operation.call
    return operation if isinstance(operation, op.CallObject) else None


def ordered_of(operation: object) -> op.CallObject | op.RoomHook | None:
    """Return the call or hook of an operation, if it keeps its order among those of its sender."""
    ordered = operation if isinstance(operation, op.RoomHook) else call_of(operation)
    return ordered if ordered is not None and ordered.sender else None


def with_position(operation: op.Operation, position: int) -> op.Operation:
    """Set the position of the `call_of` an operation, or of a hook."""
    if isinstance(operation, op.Borrow | world.CallEntity):
        return replace(operation, call=replace(operation.call, position=position))
    assert isinstance(operation, op.CallObject | op.RoomHook)
    return replace(operation, position=position)


def without_continuation(operation: op.Operation) -> op.Operation:
    """Turn a run of a sweep into a call that nothing awaits."""
    call = call_of(operation)
    assert call is not None
    call = replace(call, continuation=0).in_mode(op.CallMode.OPTIONAL)
    if isinstance(operation, world.CallEntity):
        return replace(operation, call=call, kind="")
    return replace(operation, call=call) if isinstance(operation, op.Borrow) else call


def with_failures(operation: op.Operation, failures: int) -> op.Operation:
    """Set the count of an operation that may wait, or visit other groups, before it fails again."""
    if isinstance(operation, op.CallObject | op.Borrow | world.CallEntity):
        return replace(operation, failures=failures)
    return operation


def notices_of(operation: op.Operation, error: op.Refusal) -> Iterator[op.Operation]:
    """Yield the operations for those who await an operation that is given up."""
    if (call := call_of(operation)) is not None and call.continuation:
        is_tolerated = call.mode is op.CallMode.OPTIONAL and error.error == "not_found"
        yield op.Return(call.continuation, None, None if is_tolerated else error, unchanged=True)
    if isinstance(operation, op.Borrow | op.RoomHook) and operation.room:
        yield op.ReleaseRoom(operation.room)


def reroute(body: bytes, groups: Groups, former: int) -> Iterator[tuple[int, bytes]]:
    """Yield (group, body) for each new recipient of a message to a group that has split.

    A message that is not addressed to an object stays with the `former` group.
    """
    operation = read_operation(body)
    if isinstance(operation, op.EventsDropped):
        by_group: dict[int, list[int]] = {}
        for session in operation.sessions:
            by_group.setdefault(groups.of(session), []).append(session)
        for group, sessions in by_group.items():
            yield group, pack_record(replace(operation, sessions=sessions))
        return
    receiver = receiver_of(operation)
    if receiver is None:
        yield former, body
    else:
        yield groups.of(receiver), body
